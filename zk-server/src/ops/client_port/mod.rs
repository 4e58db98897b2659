//! The four-letter words and administrative commands that arrive on the client port.

pub(crate) mod commands;
pub(crate) mod worker;
