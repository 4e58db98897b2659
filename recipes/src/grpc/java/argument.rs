//! An argument as routing and balancing see it: the result of Java's `String.valueOf`.

use super::data::Data;

pub(in crate::grpc) enum Argument {
    Null,
    Text(String),
    /// A collection or an object, whose `toString` is unknown.
    Opaque,
}

impl Argument {
    pub(super) fn of(data: &Data) -> Self {
        match data {
            Data::Null => Argument::Null,
            Data::Typed(_, value) => Argument::of(value),
            Data::Double(number) => Argument::Text(double(*number)),
            _ => data.to_text().map_or(Argument::Opaque, Argument::Text),
        }
    }

    /// What conditions compare.
    pub fn text(&self) -> &str {
        if let Argument::Text(text) = self { text } else { "" }
    }

    /// Joins arguments as Java does for consistent hashing. `None` if only opaque ones could tell calls apart.
    pub fn hash_key<'a>(mut selected: impl Iterator<Item = &'a Self> + Clone) -> Option<String> {
        let key: String =
            selected.clone().map(|it| if let Argument::Null = it { "null" } else { it.text() }).collect();
        Some(key).filter(|key| !key.is_empty() || !selected.any(|it| matches!(it, Argument::Opaque)))
    }
}

fn double(number: f64) -> String {
    if !number.is_finite() || number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}").replace("inf", "Infinity");
    }
    let shortest = format!("{number:E}");
    if shortest.contains('.') { shortest } else { format!("{number:.1E}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(value: impl serde::Serialize) -> Option<String> {
        Argument::hash_key([Argument::of(&Data::of(&value).unwrap())].iter())
    }

    #[test]
    fn the_hash_key_is_the_text_that_java_prints() {
        for text in
            ["9999999.0", "1.0E7", "-1.25E10", "0.001", "9.0E-4", "4.9E-324", "-0.0", "-Infinity", "NaN"]
        {
            assert_eq!(key(text.parse::<f64>().unwrap()).unwrap(), text);
        }
        assert_eq!([key(""), key(()), key([1])], [Some(String::new()), Some("null".into()), None]);
    }
}
