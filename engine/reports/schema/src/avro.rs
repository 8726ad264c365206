//! Converts Avro's binary encoding to plain JSON, with the writer's schema.
//!
//! A union is written as its value, bytes as base64, and a decimal as a number. Other logical types
//! are written as their underlying type. Defaults and aliases matter only to schema resolution, so
//! they are not read.

use std::collections::HashMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

use crate::framing::{index, long, take};
use crate::output::Output;
use crate::source::File;
use crate::{Error, full_name};

/// Decimals with a larger scale, or with more than 128 bits, are written as bytes.
const MAX_SCALE: u64 = 127;

pub(crate) struct Schema {
    root: Type,
    named_types: Vec<Type>,
}

enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    String,
    /// `bytes`, or `fixed` if it has a size. A decimal has a scale.
    Bytes {
        size: Option<usize>,
        scale: Option<usize>,
    },
    Enum(Vec<String>),
    Array(Box<Type>),
    Map(Box<Type>),
    Union(Vec<Type>),
    Record(Vec<(String, Type)>),
    /// An index into [`Schema::named_types`].
    Named(usize),
}

impl Schema {
    /// Parses the last file, which may use the types of the files before it.
    pub(crate) fn parse(files: &[File]) -> Result<Self, Error> {
        let (mut parser, mut root) = (Parser::default(), Type::Null);
        for file in files {
            // serde_json limits the nesting, and so the parser's recursion.
            let json = serde_json::from_str(&file.text).map_err(Error::schema)?;
            root = parser.parse(&json, "")?;
        }
        Ok(Self {
            root,
            named_types: parser.named_types,
        })
    }

    pub(crate) fn decode(&self, mut input: &[u8]) -> Result<String, Error> {
        let mut out = Output::for_input(input.len());
        match self.root {
            // The serializers write top-level bytes without a length.
            Type::Bytes { size: None, scale } => {
                bytes(std::mem::take(&mut input), scale, &mut out)?
            }
            _ => self.value(&self.root, &mut input, &mut out)?,
        }
        match input.len() {
            0 => Ok(out.finish()),
            remaining => Err(Error::mismatch(format!("{remaining} bytes are left over"))),
        }
    }

    fn value(&self, kind: &Type, input: &mut &[u8], out: &mut Output) -> Result<(), Error> {
        match kind {
            Type::Null => out.raw(b"null"),
            Type::Boolean => match take(input, 1)?[0] {
                byte @ (0 | 1) => out.value(byte == 1),
                _ => Err(Error::mismatch("a boolean is neither 0 nor 1")),
            },
            Type::Int => out.value(i32::try_from(long(input)?).map_err(Error::mismatch)?),
            Type::Long => out.value(long(input)?),
            Type::Float => float(f32::from_le_bytes(array(input)?), out),
            Type::Double => float(f64::from_le_bytes(array(input)?), out),
            Type::String => out.value(string(input)?),
            Type::Bytes { size, scale } => {
                let len = size.map_or_else(|| index(input), Ok)?;
                bytes(take(input, len)?, *scale, out)
            }
            Type::Enum(symbols) => out.value(choose(symbols, input)?),
            Type::Union(branches) => self.value(choose(branches, input)?, input, out),
            Type::Named(at) => self.value(&self.named_types[*at], input, out),
            Type::Array(items) => {
                out.raw(b"[")?;
                blocks(input, |input| {
                    out.next_item()?;
                    self.value(items, input, out)
                })?;
                out.raw(b"]")
            }
            Type::Map(values) => {
                out.raw(b"{")?;
                blocks(input, |input| {
                    out.key(string(input)?)?;
                    self.value(values, input, out)
                })?;
                out.raw(b"}")
            }
            Type::Record(fields) => {
                out.raw(b"{")?;
                for (name, kind) in fields {
                    out.key(name)?;
                    self.value(kind, input, out)?;
                }
                out.raw(b"}")
            }
        }
    }
}

/// Calls `item` for each item of an array or map.
fn blocks(
    input: &mut &[u8],
    mut item: impl FnMut(&mut &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    loop {
        let count = long(input)?;
        if count == 0 {
            return Ok(());
        }
        if count < 0 {
            // The block's size in bytes follows a negative count.
            index(input)?;
        }
        (0..count.unsigned_abs()).try_for_each(|_| item(input))?;
    }
}

fn choose<'a, T>(choices: &'a [T], input: &mut &[u8]) -> Result<&'a T, Error> {
    let choice = choices.get(index(input)?);
    choice.ok_or_else(|| Error::mismatch("a union or enum index is out of range"))
}

fn array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], Error> {
    Ok(take(input, N)?.try_into().expect("N bytes were taken"))
}

fn string<'a>(input: &mut &'a [u8]) -> Result<&'a str, Error> {
    let len = index(input)?;
    str::from_utf8(take(input, len)?).map_err(Error::mismatch)
}

fn float(number: impl Into<f64> + serde::Serialize + Copy, out: &mut Output) -> Result<(), Error> {
    match Into::<f64>::into(number) {
        f64::INFINITY => out.value("Infinity"),
        f64::NEG_INFINITY => out.value("-Infinity"),
        wide if wide.is_nan() => out.value("NaN"),
        _ => out.value(number),
    }
}

fn bytes(bytes: &[u8], scale: Option<usize>, out: &mut Output) -> Result<(), Error> {
    let (Some(scale), 1..=16) = (scale, bytes.len()) else {
        return out.value(BASE64_STANDARD.encode(bytes));
    };
    let first = i128::from(bytes[0].cast_signed());
    let number = bytes[1..]
        .iter()
        .fold(first, |sum, byte| (sum << 8) | i128::from(*byte));
    let mut text = format!("{:01$}", number.unsigned_abs(), scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    if number < 0 {
        text.insert(0, '-');
    }
    out.raw(text.as_bytes())
}

#[derive(Default)]
struct Parser {
    names: HashMap<String, usize>,
    named_types: Vec<Type>,
}

impl Parser {
    fn parse(&mut self, json: &Value, namespace: &str) -> Result<Type, Error> {
        if let Value::Array(branches) = json {
            // Nested unions would recurse without output, which the nesting limit does not see.
            let branch = |branch: &Value| match branch.is_array() {
                true => Err(Error::schema("a union contains a union")),
                false => self.parse(branch, namespace),
            };
            return branches
                .iter()
                .map(branch)
                .collect::<Result<_, _>>()
                .map(Type::Union);
        }
        Ok(match text(json.get("type").unwrap_or(json), "type")? {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int,
            "long" => Type::Long,
            "float" => Type::Float,
            "double" => Type::Double,
            "string" => Type::String,
            "bytes" => Type::Bytes {
                size: None,
                scale: scale(json),
            },
            name if json.is_string() => self.find(name, namespace)?,
            "array" => Type::Array(Box::new(self.parse(&json["items"], namespace)?)),
            "map" => Type::Map(Box::new(self.parse(&json["values"], namespace)?)),
            kind @ ("record" | "error" | "enum" | "fixed") => self.define(kind, json, namespace)?,
            name => self.find(name, namespace)?,
        })
    }

    fn find(&self, name: &str, namespace: &str) -> Result<Type, Error> {
        let (namespace, short) = name.rsplit_once('.').unwrap_or((namespace, name));
        let found = self.names.get(&full_name(namespace, short)?);
        match found.or_else(|| self.names.get(name)) {
            Some(at) => Ok(Type::Named(*at)),
            None => Err(Error::schema(format!("type `{name}` is not defined"))),
        }
    }

    fn define(&mut self, kind: &str, json: &Value, enclosing: &str) -> Result<Type, Error> {
        let name = text(&json["name"], "name")?;
        let namespace = json["namespace"].as_str().unwrap_or(enclosing);
        let (namespace, name) = name.rsplit_once('.').unwrap_or((namespace, name));
        // The name is registered first, because a record may contain itself.
        let at = self.named_types.len();
        self.named_types.push(Type::Null);
        self.names.insert(full_name(namespace, name)?, at);
        let list = |key: &str| json[key].as_array().ok_or_else(|| invalid(key));
        self.named_types[at] = match kind {
            "fixed" => {
                let size = json["size"].as_u64().and_then(|size| size.try_into().ok());
                Type::Bytes {
                    size: Some(size.ok_or_else(|| invalid("size"))?),
                    scale: scale(json),
                }
            }
            "enum" => {
                let symbol = |symbol| text(symbol, "symbols").map(str::to_owned);
                Type::Enum(
                    list("symbols")?
                        .iter()
                        .map(symbol)
                        .collect::<Result<_, _>>()?,
                )
            }
            _ => {
                let mut fields = Vec::new();
                for field in list("fields")? {
                    let name = text(&field["name"], "name")?.to_owned();
                    fields.push((name, self.parse(&field["type"], namespace)?));
                }
                Type::Record(fields)
            }
        };
        Ok(Type::Named(at))
    }
}

fn scale(json: &Value) -> Option<usize> {
    let scale = json.get("scale").map_or(Some(0), Value::as_u64)?;
    (json["logicalType"] == "decimal" && scale <= MAX_SCALE).then_some(scale as usize)
}

fn text<'a>(json: &'a Value, key: &str) -> Result<&'a str, Error> {
    json.as_str().ok_or_else(|| invalid(key))
}

fn invalid(key: &str) -> Error {
    Error::schema(format!("`{key}` is missing or invalid"))
}
