//! A system call filter like those of container runtimes.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Makes the three io_uring system calls fail for `command`, as the default profiles of Docker and
/// containerd do.
pub(crate) fn reject_io_uring(command: &mut Command) -> &mut Command {
    // SAFETY: between fork and exec, the closure only makes two system calls on its own memory.
    unsafe { command.pre_exec(install) }
}

fn install() -> io::Result<()> {
    let [setup, enter, register] = [
        libc::SYS_io_uring_setup,
        libc::SYS_io_uring_enter,
        libc::SYS_io_uring_register,
    ];
    let reject = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    let equal = |call: libc::c_long, skip_if_true| {
        instruction(
            libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K,
            call as u32,
            skip_if_true,
        )
    };
    let mut filter = [
        // The call's number is the first word that the filter sees.
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        equal(setup, 3),
        equal(enter, 2),
        equal(register, 1),
        instruction(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, 0),
        instruction(libc::BPF_RET | libc::BPF_K, reject, 0),
    ];
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    // SAFETY: plain numbers, and a program that lives through the call.
    let outcome = unsafe {
        match libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) {
            0 => libc::prctl(
                libc::PR_SET_SECCOMP,
                libc::SECCOMP_MODE_FILTER,
                &raw const program,
            ),
            rejected => rejected,
        }
    };
    match outcome {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Builds an instruction that skips `skip_if_true` instructions if its condition is true.
fn instruction(code: u32, operand: u32, skip_if_true: u8) -> libc::sock_filter {
    libc::sock_filter {
        code: code as u16,
        jt: skip_if_true,
        jf: 0,
        k: operand,
    }
}
