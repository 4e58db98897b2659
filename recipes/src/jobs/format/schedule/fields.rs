//! Names the field of a cron expression that is invalid or misleading. No I/O.

/// Each field's name, and the number of its values.
const FIELDS: [(&str, u32); 7] = [
    ("second", 60),
    ("minute", 60),
    ("hour", 24),
    ("day-of-month", 31),
    ("month", 12),
    ("day-of-week", 7),
    ("year", u32::MAX),
];

fn fields(cron: &str) -> Vec<(&str, (&'static str, u32))> {
    let known = match cron.split_whitespace().count() {
        5 => &FIELDS[1..],
        6 | 7 => &FIELDS[..],
        _ => &[],
    };
    cron.split_whitespace().zip(known.iter().copied()).collect()
}

/// The name of the first field that is invalid among wildcards.
pub(super) fn first_invalid(cron: &str, is_valid: impl Fn(&str) -> bool) -> Option<&'static str> {
    let fields = fields(cron);
    fields.iter().enumerate().find_map(|(at, (text, (name, _)))| {
        let mut alone = vec!["*"; fields.len()];
        alone[at] = text;
        (!is_valid(&alone.join(" "))).then_some(*name)
    })
}

/// Says so if a step is longer than its field, such as `*/90` for "every 90 minutes".
pub(super) fn step_note(cron: &str) -> Option<String> {
    fields(cron).into_iter().find_map(|(text, (name, values))| {
        let mut steps = text.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
        let step = steps.find(|step| *step > values)?;
        Some(format!(
            "the step {step} exceeds the {values} values of the {name} field, so it matches only the first; put the step in a \
             larger field, and add a schedule for each remainder. Every 90 minutes is \"0 */3 * * *\" and \"30 1/3 * * *\""
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_step_beyond_its_field_gets_a_note() {
        assert!(step_note("*/90 * * * *").unwrap().contains("60 values of the minute field"));
        assert!(step_note("0 0 1,*/36 * * *").unwrap().contains("24 values of the hour field"));
        assert_eq!(["*/60 */24 * * */7", "@daily"].map(step_note), [None, None]);
    }
}
