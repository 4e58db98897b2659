//! Everything that reads or writes the server's files.

#[doc(hidden)]
pub mod backup;
pub(crate) mod config_files;
pub(crate) mod load;
pub mod storage;
pub(crate) mod tree_file;
pub(crate) mod worker;
