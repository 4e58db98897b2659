//! Runs the same checks against the active implementation and the portable one.

use std::io::{self, IoSlice};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use crate::platform::{self, portable};

macro_rules! checks {
    ($name:ident, $os:ident) => {
        mod $name {
            use super::*;

            #[test]
            fn an_open_file_survives_rename_and_removal() {
                let dir = tempfile::tempdir().unwrap();
                let (old, new) = (dir.path().join("old"), dir.path().join("new"));
                std::fs::write(&new, "replaced").unwrap();
                let mut options = platform::private_file_options();
                let buffered = options.read(true).write(true).create(true).open(&old).unwrap();
                $os::request_direct_io(&mut options);
                let file = options.open(&old).unwrap_or(buffered);
                $os::disable_direct_io(&file).unwrap();
                $os::rename(&old, &new).unwrap();
                $os::write_all_at(&file, &[IoSlice::new(b"ab"), IoSlice::new(b"c")], 2).unwrap();
                platform::sync_file(&std::fs::File::open(&new).unwrap(), &new).unwrap();
                platform::sync_dir(dir.path()).unwrap();
                assert_eq!(std::fs::read(&new).unwrap(), b"\0\0abc");
                $os::remove_file(&new).unwrap();
                let mut read = [0; 3];
                assert_eq!($os::read_at(&file, &mut read, 3).unwrap(), 2);
                assert_eq!((&read, new.exists()), (b"bc\0", false));
            }

            /// Releases have stored the standard library's value.
            #[test]
            fn the_creation_time_is_that_of_the_standard_library() {
                let file = tempfile::tempfile().unwrap();
                if let Ok(created) = file.metadata().unwrap().created() {
                    assert_eq!(
                        std::time::UNIX_EPOCH + $os::creation_time(&file).unwrap_or_default(),
                        created
                    );
                }
            }

            #[test]
            fn resource_usage_is_reported_in_bytes() {
                $os::disable_huge_pages();
                let (usage, host) = ($os::process_usage(), $os::host_info());
                assert!((1 << 20..host.total_memory_bytes).contains(&usage.resident_bytes.unwrap()));
                assert!(usage.virtual_bytes.unwrap() > 1 << 20);
                assert!((1..=host.total_memory_bytes).contains(&host.free_memory_bytes));
                assert!((1 << 20..=host.total_memory_bytes).contains(&$os::memory_limit().unwrap()));
                assert!(
                    $os::memory_in_use().is_none_or(|bytes| (1..host.total_memory_bytes).contains(&bytes))
                );
                assert!($os::open_file_count().unwrap() >= 3);
                assert_eq!(host.host_name, platform::host_info().host_name);
            }
        }
    };
}

checks!(active, platform);
checks!(fallback, portable);

#[test]
fn the_portable_dead_peer_timeout_enables_keepalive() {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    portable::set_dead_peer_timeout(&socket, Duration::from_millis(10)).unwrap();
    assert!(socket.keepalive().unwrap());
}

#[test]
fn a_huge_page_is_aligned_and_available_where_the_kernel_supports_it() {
    let supported =
        !cfg!(feature = "portable") && std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists();
    match platform::allocate_huge_page() {
        Some(page) => assert_eq!((page.len(), page.as_ptr().addr() % (2 << 20)), (2 << 20, 0)),
        None => assert!(!supported),
    }
    assert!(portable::allocate_huge_page().is_none());
}

#[test]
fn only_a_busy_file_is_retried() {
    let mut errors = [io::ErrorKind::ResourceBusy, io::ErrorKind::NotFound].into_iter();
    let result = portable::retry_while_busy(|| Err(errors.next().unwrap().into()));
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::NotFound);
}

/// Handlers last as long as the process, so the test runs itself in a child.
#[test]
fn ctrl_c_is_delivered() {
    const CHILD: &str = "ZK_TEST_SIGNAL_CHILD";
    if std::env::var_os(CHILD).is_none() {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        let output = child.arg("ctrl_c_is_delivered").env(CHILD, "1").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
        return;
    }
    let mut active = platform::StopSignals::install().unwrap();
    let mut fallback = portable::StopSignals::install().unwrap();
    let signal = signal_hook::consts::SIGINT;
    signal_hook::low_level::raise(signal).unwrap();
    assert_eq!((active.next(), fallback.next()), (Some(signal), Some(signal)));
}
