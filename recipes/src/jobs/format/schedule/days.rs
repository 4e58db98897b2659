//! The two day fields of a cron expression, on which cron, Quartz and the parser disagree. No I/O.

/// The fields of an expression, and the position of the day of the week. The day of the month is two fields earlier.
fn fields(expression: &str) -> Option<(Vec<&str>, usize)> {
    let fields: Vec<_> = expression.split_whitespace().collect();
    let weekday = if fields.len() == 5 { 4 } else { 5 };
    (weekday < fields.len()).then_some((fields, weekday))
}

/// The expression that means to the parser what `expression` means to cron, if they differ.
///
/// Cron requires both day fields to match if either starts with `*`. The parser accepts either, unless one is only `*`
/// or the day of the week starts with `+`. Storing the `+` gives a schedule the same days under every release.
pub(super) fn as_in_cron(expression: &str) -> Option<String> {
    let (mut fields, weekday) = fields(expression)?;
    let days = [fields[weekday - 2], fields[weekday]];
    let is_unrestricted = |field: &&str| matches!(field.split(',').next(), Some("*" | "?"));
    if days.iter().any(is_unrestricted) || days[1].starts_with('+') {
        return None;
    }
    let both = format!("+{}", days[1]);
    fields[weekday] = &both;
    days.iter().any(|field| field.starts_with(['*', '?'])).then(|| fields.join(" "))
}

/// The expression with its weekdays in a form that all versions of the parser read alike.
///
/// Stored schedules must keep their days. In those, a step from one weekday runs through Sunday, so `5/2` becomes
/// `5-7/2`, and a final `L` overrides any other occurrence, so `5#2L` becomes `5#L`.
pub(super) fn with_explicit_weekdays(expression: &str) -> String {
    let Some((mut fields, weekday)) = fields(expression) else { return expression.to_owned() };
    let explicit = |entry: &str| {
        let (days, last) = match entry.split_once(['#', 'L', 'l']) {
            Some((days, _)) if !days.is_empty() && entry.ends_with(['L', 'l']) => (days, "#L"),
            _ => (entry, ""),
        };
        match days.split_once('/') {
            Some((first, step)) if first.ends_with(char::is_alphanumeric) && !first.contains('-') => {
                format!("{first}-7/{step}{last}")
            }
            _ => format!("{days}{last}"),
        }
    };
    let entries = fields[weekday].split(',').map(explicit).collect::<Vec<_>>().join(",");
    fields[weekday] = &entries;
    fields.join(" ")
}

/// Says so if a stored expression has other days than it has in cron.
pub(super) fn cron_note(stored: &str) -> Option<String> {
    as_in_cron(stored).map(|both| {
        format!(
            "it was stored by an earlier release, and runs when either day field matches; cron requires both. \
             To get cron's days, add it again as {both:?}"
        )
    })
}

/// Says so if an expression has the `?` that Quartz requires, and weekday numbers that mean other days there.
pub(super) fn quartz_note(expression: &str) -> Option<String> {
    let (fields, weekday) = fields(expression).filter(|(fields, weekday)| fields[weekday - 2] == "?")?;
    let spelled = |sunday| {
        let entries: Option<Vec<_>> =
            fields[weekday].split(',').map(|entry| with_names(entry, sunday)).collect();
        let (days, mut fields) = (entries?.join(","), fields.clone());
        fields[weekday] = &days;
        Some(fields.join(" "))
    };
    let (in_quartz, in_cron) = (spelled(1)?, spelled(0)?);
    (in_quartz != in_cron).then(|| {
        format!("1 is Sunday in Quartz, but Monday in cron; write {in_quartz:?} for Quartz's days, or {in_cron:?} for cron's")
    })
}

/// An entry of the day of the week with names for its numbers, of which `sunday` is the lowest.
fn with_names(entry: &str, sunday: usize) -> Option<String> {
    const NAMES: [&str; 8] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"];
    // The number after `/` or `#` is not a day.
    let (days, rest) = entry.split_at(entry.find(['/', '#', 'L', 'l']).unwrap_or(entry.len()));
    let name = |day| match str::parse::<usize>(day) {
        Ok(number) => NAMES.get(number.checked_sub(sunday)?).copied(),
        Err(_) => Some(day),
    };
    let names = days.split('-').map(name).collect::<Option<Vec<_>>>()?.join("-");
    Some(match rest {
        _ if names == days => entry.to_owned(),
        "L" | "l" => format!("{names}#L"),
        _ if rest.starts_with('/') && !days.contains('-') => format!("{names}-{}{rest}", NAMES[7 - sunday]),
        _ => format!("{names}{rest}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numeric_weekdays_in_quartz_syntax_are_ambiguous() {
        for expression in ["0 15 10 ? * 2-6", "0 15 10 ? * 6L", "0 15 10 ? * 6#3 2030", "0 9 ? * 2"] {
            assert!(quartz_note(expression).is_some(), "{expression}");
        }
        for expression in [
            "0 9 * * 1-5",
            "0 0 9 * * 1",
            "0 0 9 ? * FRI#2",
            "0 0 9 ? * */2",
            "0 0 9 ? * 0-4",
            "0 0 9 1 * ?",
            "@daily",
        ] {
            assert_eq!(quartz_note(expression), None, "{expression}");
        }
    }
}
