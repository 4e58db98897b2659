//! Loads a tree on a thread that then ends.
//!
//! The allocator returns freed memory only if the thread that allocated it is busy or gone, and the caller may be idle
//! from now on.

use crate::disk::storage::{At, DataDirs, IoError};

pub(crate) fn load_on_own_thread<T: Send>(
    dirs: &DataDirs,
    load: impl FnOnce() -> T + Send,
) -> Result<T, IoError> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("zk-load".into()).spawn_scoped(scope, load);
        let thread = thread.at("start a thread to read", dirs.data())?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::disk::storage::sim::SimDisk;

    #[test]
    fn the_thread_that_has_loaded_is_gone_afterwards() {
        thread_local!(static HELD: Cell<Option<Arc<()>>> = const { Cell::new(None) });
        let dirs = DataDirs::open(Arc::new(SimDisk::new()), Path::new("/data"), None, true).unwrap();
        let token = Arc::new(());
        let holders = load_on_own_thread(&dirs, || {
            HELD.set(Some(token.clone()));
            Arc::strong_count(&token)
        });
        assert_eq!((holders.unwrap(), Arc::strong_count(&token)), (2, 1));
    }
}
