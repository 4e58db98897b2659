//! JSON values whose members keep their order, as in Apache's replies.
//!
//! serde_json's feature `preserve_order` would do that, but also for all JSON of an application that embeds the server.

use serde::{Serialize, Serializer};

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    /// Contains no object.
    Plain(serde_json::Value),
    Array(Vec<Value>),
    Object(Vec<(String, Value)>),
}

/// Builds an object from literal names and anything that converts into a [`Value`].
macro_rules! json {
    ({ $($name:literal : $value:expr),* $(,)? }) => {
        $crate::ops::format::ordered_json::Value::Object(vec![$(($name.to_owned(), $value.into())),*])
    };
}
pub(crate) use json;

impl Value {
    /// An object with these members. Of those with the same name, the last value takes the first position.
    pub fn object<N: Into<String>, V: Into<Value>>(members: impl IntoIterator<Item = (N, V)>) -> Value {
        let (mut object, mut positions) = (Vec::<(String, Value)>::new(), std::collections::HashMap::new());
        for (name, value) in members {
            let (name, value) = (name.into(), value.into());
            match *positions.entry(name.clone()).or_insert(object.len()) {
                at if at < object.len() => object[at].1 = value,
                _ => object.push((name, value)),
            }
        }
        Value::Object(object)
    }

    pub fn array(items: impl IntoIterator<Item: Into<Value>>) -> Value {
        Value::Array(items.into_iter().map(Into::into).collect())
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        let Value::Object(members) = self else { return None };
        members.iter().find(|(other, _)| other == name).map(|(_, value)| value)
    }
}

impl<T: Into<serde_json::Value>> From<T> for Value {
    fn from(value: T) -> Self {
        Value::Plain(value.into())
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Value::Plain(value) => value.serialize(serializer),
            Value::Array(items) => serializer.collect_seq(items),
            Value::Object(members) => {
                serializer.collect_map(members.iter().map(|(name, value)| (name, value)))
            }
        }
    }
}
