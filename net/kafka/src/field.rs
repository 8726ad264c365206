//! Encodings of the field types.

use bytes::Bytes;
use millrace_model::TopicId;

use crate::ClientInstanceId;
use crate::reader::{DecodeError, Fault, Reader};
use crate::record_set::RecordSet;
use crate::sample::Sampler;
use crate::writer::{EncodeError, Writer};

/// A type that can be a field, an array element or a message.
pub(crate) trait Field: Sized {
    /// Returns the minimum encoded length of a value.
    fn min_len(version: i16, flexible: bool) -> usize;
    fn read(r: &mut Reader) -> Result<Self, DecodeError>;
    fn write(&self, w: &mut Writer) -> Result<(), EncodeError>;
    /// Generates a value that is valid in the sampler's version.
    fn sample(s: &mut Sampler<'_>) -> Self;
    /// Sets `throttle_time_ms`, if this is a message that has it.
    fn set_throttle_time(&mut self, ms: i32) {
        let _ = ms;
    }
}

/// A [`Field`] that can be null. Strings, bytes and arrays encode null in their length; structures
/// use a prefix byte.
pub(crate) trait Nullable: Field {
    fn null_len(flexible: bool) -> usize;
    fn read_nullable(r: &mut Reader) -> Result<Option<Self>, DecodeError>;
    fn write_nullable(value: Option<&Self>, w: &mut Writer) -> Result<(), EncodeError>;
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Field for $number {
            fn min_len(_: i16, _: bool) -> usize {
                size_of::<$number>()
            }
            fn read(r: &mut Reader) -> Result<Self, DecodeError> {
                r.array().map(<$number>::from_be_bytes)
            }
            fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
                w.put(&self.to_be_bytes());
                Ok(())
            }
            #[allow(clippy::cast_possible_truncation, reason = "any value is a valid sample")]
            fn sample(s: &mut Sampler<'_>) -> Self {
                s.number() as Self
            }
        }
    )*};
}

numbers!(i8, i16, u16, i32, i64);

impl Field for f64 {
    fn min_len(_: i16, _: bool) -> usize {
        size_of::<Self>()
    }
    fn read(r: &mut Reader) -> Result<Self, DecodeError> {
        r.array().map(Self::from_be_bytes)
    }
    fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
        w.put(&self.to_be_bytes());
        Ok(())
    }
    /// Never generates NaN.
    #[allow(clippy::cast_precision_loss, reason = "any value is a valid sample")]
    fn sample(s: &mut Sampler<'_>) -> Self {
        s.number() as Self / 4.0
    }
}

impl Field for bool {
    fn min_len(_: i16, _: bool) -> usize {
        1
    }
    fn read(r: &mut Reader) -> Result<Self, DecodeError> {
        r.array().map(|[byte]| byte != 0)
    }
    fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
        w.put(&[u8::from(*self)]);
        Ok(())
    }
    fn sample(s: &mut Sampler<'_>) -> Self {
        s.coin()
    }
}

impl Field for TopicId {
    fn min_len(_: i16, _: bool) -> usize {
        size_of::<Self>()
    }
    fn read(r: &mut Reader) -> Result<Self, DecodeError> {
        r.array().map(Self)
    }
    fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
        w.put(&self.0);
        Ok(())
    }
    fn sample(s: &mut Sampler<'_>) -> Self {
        Self([s.byte(); 16])
    }
}

impl Field for ClientInstanceId {
    fn min_len(_: i16, _: bool) -> usize {
        size_of::<Self>()
    }
    fn read(r: &mut Reader) -> Result<Self, DecodeError> {
        r.array().map(Self)
    }
    fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
        w.put(&self.0);
        Ok(())
    }
    fn sample(s: &mut Sampler<'_>) -> Self {
        Self([s.byte(); 16])
    }
}

/// Implements `Field` in terms of the nullable encoding, rejecting null.
macro_rules! not_null {
    () => {
        fn min_len(_: i16, flexible: bool) -> usize {
            Self::null_len(flexible)
        }
        fn read(r: &mut Reader) -> Result<Self, DecodeError> {
            let at = r.at();
            Self::read_nullable(r)?.ok_or(DecodeError {
                at,
                fault: Fault::Null,
            })
        }
        fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
            Self::write_nullable(Some(self), w)
        }
    };
}

impl Field for String {
    not_null!();
    fn sample(s: &mut Sampler<'_>) -> Self {
        s.text()
    }
}

impl Nullable for String {
    fn null_len(flexible: bool) -> usize {
        if flexible { 1 } else { 2 }
    }
    fn read_nullable(r: &mut Reader) -> Result<Option<Self>, DecodeError> {
        r.string_len()?.map(|len| r.string(len)).transpose()
    }
    fn write_nullable(value: Option<&Self>, w: &mut Writer) -> Result<(), EncodeError> {
        w.put_string_len(value.map(Self::len))?;
        w.put(value.map_or(&[], |text| text.as_bytes()));
        Ok(())
    }
}

impl Field for Bytes {
    not_null!();
    fn sample(s: &mut Sampler<'_>) -> Self {
        s.bytes().into()
    }
}

impl Nullable for Bytes {
    fn null_len(flexible: bool) -> usize {
        if flexible { 1 } else { 4 }
    }
    fn read_nullable(r: &mut Reader) -> Result<Option<Self>, DecodeError> {
        r.len()?.map(|len| r.slice(len)).transpose()
    }
    fn write_nullable(value: Option<&Self>, w: &mut Writer) -> Result<(), EncodeError> {
        w.put_len(value.map(Self::len))?;
        if let Some(bytes) = value {
            w.put_bytes(bytes);
        }
        Ok(())
    }
}

impl<T: Field> Field for Vec<T> {
    not_null!();
    fn sample(s: &mut Sampler<'_>) -> Self {
        let mut elements = Self::new();
        for _ in 0..s.count() {
            elements.push(T::sample(s));
        }
        elements
    }
}

/// Uses plain loops because this is instantiated for every structure of the protocol, and iterator
/// chains generate several times as much code.
impl<T: Field> Nullable for Vec<T> {
    fn null_len(flexible: bool) -> usize {
        if flexible { 1 } else { 4 }
    }
    fn read_nullable(r: &mut Reader) -> Result<Option<Self>, DecodeError> {
        match r.len()? {
            Some(len) => Ok(Some(r.elements(len)?)),
            None => Ok(None),
        }
    }
    fn write_nullable(value: Option<&Self>, w: &mut Writer) -> Result<(), EncodeError> {
        w.put_len(value.map(Self::len))?;
        if let Some(elements) = value {
            for element in elements {
                element.write(w)?;
            }
        }
        Ok(())
    }
}

impl<T: Nullable> Field for Option<T> {
    fn min_len(_: i16, flexible: bool) -> usize {
        T::null_len(flexible)
    }
    fn read(r: &mut Reader) -> Result<Self, DecodeError> {
        T::read_nullable(r)
    }
    fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
        T::write_nullable(self.as_ref(), w)
    }
    fn sample(s: &mut Sampler<'_>) -> Self {
        (s.count() > 0).then(|| T::sample(s))
    }
}

/// Never written as null, because some clients treat null records as a corrupt frame. Null is read
/// as empty.
impl Field for RecordSet {
    fn min_len(_: i16, flexible: bool) -> usize {
        Bytes::null_len(flexible)
    }
    fn read(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Bytes::read_nullable(r)?.map_or_else(Self::default, Self::from))
    }
    fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
        w.put_len(Some(self.len()))?;
        self.chunks().iter().for_each(|chunk| w.put_bytes(chunk));
        Ok(())
    }
    fn sample(s: &mut Sampler<'_>) -> Self {
        (0..s.count()).map(|_| Bytes::sample(s)).collect()
    }
}
