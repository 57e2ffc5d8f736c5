//! Rewrites the syntax of other cron implementations, and finds probable mistakes.
//!
//! Only the rewritten expression is stored, so that the scheduler needs to know only one syntax.

struct Field {
    name: &'static str,
    min: u32,
    max: u32,
    /// The names of the values, such as months, starting at `min`.
    value_names: &'static [&'static str],
}

const MONTHS: [&str; 12] = [
    "JANUARY",
    "FEBRUARY",
    "MARCH",
    "APRIL",
    "MAY",
    "JUNE",
    "JULY",
    "AUGUST",
    "SEPTEMBER",
    "OCTOBER",
    "NOVEMBER",
    "DECEMBER",
];
const WEEKDAYS: [&str; 7] = [
    "SUNDAY",
    "MONDAY",
    "TUESDAY",
    "WEDNESDAY",
    "THURSDAY",
    "FRIDAY",
    "SATURDAY",
];
const FIELDS: [Field; 5] = [
    Field::new("minute", 0, 59, &[]),
    Field::new("hour", 0, 23, &[]),
    Field::new("day-of-month", 1, 31, &[]),
    Field::new("month", 1, 12, &MONTHS),
    Field::new("day-of-week", 0, 6, &WEEKDAYS),
];

impl Field {
    const fn new(
        name: &'static str,
        min: u32,
        max: u32,
        value_names: &'static [&'static str],
    ) -> Self {
        Self {
            name,
            min,
            max,
            value_names,
        }
    }

    fn count(&self) -> u32 {
        self.max - self.min + 1
    }

    /// Parses a number or an abbreviated name.
    fn value(&self, text: &str) -> Option<u32> {
        let named = (self.min..)
            .zip(self.value_names)
            .find(|(_, full_name)| full_name[..3] == *text);
        let value = named
            .map(|(value, _)| value)
            .or_else(|| text.parse().ok())?;
        (self.min..=self.max).contains(&value).then_some(value)
    }

    fn normalize(&self, text: &str) -> String {
        let mut text = text.to_ascii_uppercase();
        for full_name in self.value_names {
            text = text.replace(*full_name, &full_name[..3]);
        }
        let (sign, list) = text.split_at(usize::from(text.starts_with('+')));
        let items = list
            .split(',')
            .map(|item| self.rewrite(item).unwrap_or_else(|| item.to_owned()));
        format!("{sign}{}", items.collect::<Vec<_>>().join(","))
    }

    /// Rewrites `N/step` and ranges that wrap around. Returns `None` for anything else.
    fn rewrite(&self, item: &str) -> Option<String> {
        let (min, max) = (self.min, self.max);
        let (range, step) = match item.split_once('/') {
            Some((range, step)) => (
                range,
                Some(step.parse::<usize>().ok().filter(|step| *step > 0)?),
            ),
            None => (item, None),
        };
        let Some((start, end)) = range.split_once('-') else {
            return Some(format!("{}-{max}/{}", self.value(range)?, step?));
        };
        let (start, end) = (self.value(start)?, self.value(end)?);
        (start > end).then(|| match step {
            None => format!("{start}-{max},{min}-{end}"),
            Some(step) => {
                let values = (start..=max).chain(min..=end).step_by(step);
                values
                    .map(|value| value.to_string())
                    .collect::<Vec<_>>()
                    .join(",")
            }
        })
    }

    /// Warns about a step that does not give the interval that it suggests, such as `*/45` for
    /// minutes.
    fn step_warning(&self, item: &str) -> Option<String> {
        let step: u32 = item.strip_prefix("*/")?.parse().ok()?;
        let (name, min, max) = (self.name, self.min, self.max);
        let matched = match step {
            _ if step > self.count() => min.to_string(),
            _ if step > self.count() / 2 && step < self.count() => {
                format!("{min} and {}", min + step)
            }
            _ => return None,
        };
        Some(format!(
            "{item} in the {name} field matches only {matched}, because a step restarts with each pass through {min}-{max}"
        ))
    }
}

/// Splits a leading `CRON_TZ=` or `TZ=` from an expression.
pub(super) fn split_zone(cron: &str) -> (Option<&str>, &str) {
    let cron = cron.trim();
    let rest = cron
        .strip_prefix("CRON_TZ=")
        .or_else(|| cron.strip_prefix("TZ="));
    match rest.and_then(|rest| rest.split_once(char::is_whitespace)) {
        Some((zone, cron)) => (Some(zone), cron),
        None => (None, cron),
    }
}

/// Rewrites full names, `N/step` and ranges that wrap around. Returns `None` unless there are five
/// fields.
pub(super) fn normalize(cron: &str) -> Option<String> {
    let fields = FIELDS.iter().zip(split(cron)?);
    let fields: Vec<String> = fields.map(|(field, text)| field.normalize(text)).collect();
    Some(fields.join(" "))
}

/// Describes the parts of a valid expression that are probably mistakes.
pub(super) fn warnings(cron: &str) -> Vec<String> {
    let Some(texts) = split(cron) else {
        return Vec::new();
    };
    let fields = FIELDS.iter().zip(texts);
    let mut warnings: Vec<String> = fields
        .filter_map(|(field, text)| field.step_warning(text))
        .collect();
    let [_, _, day, _, weekday] = texts;
    let is_restricted = |text: &str| !matches!(text, "*" | "?");
    if is_restricted(day)
        && is_restricted(weekday)
        && !weekday.starts_with('+')
        && (day.contains('/') || weekday.contains('/'))
    {
        warnings.push(format!(
            "the schedule runs on days that match either the day of month {day} or the day of week {weekday}; write +{weekday} to require both"
        ));
    }
    warnings
}

fn split(cron: &str) -> Option<[&str; 5]> {
    cron.split_whitespace().collect::<Vec<_>>().try_into().ok()
}

#[cfg(test)]
mod tests {
    use crate::{Timing, ZoneRules};

    #[test]
    fn other_dialects_are_stored_in_the_released_syntax() {
        for (typed, stored) in [
            ("0 1/3 * * *", "0 1-23/3 * * *"),
            ("0 22-2 * * *", "0 22-23,0-2 * * *"),
            ("0 21-4/2 * * *", "0 21,23,1,3 * * *"),
            ("0 0 * Nov-February FRI-MON", "0 0 * 11-12,1-2 5-6,0-1"),
            ("0 0 1-7 * +Monday", "0 0 1-7 * +MON"),
            ("0 0 * * fri-sun", "0 0 * * fri-sun"),
        ] {
            let expected = Timing::Cron {
                cron: stored.to_owned(),
                zone: "UTC".to_owned(),
            };
            assert_eq!(
                Timing::cron(typed, "UTC", &ZoneRules::default()),
                Ok(expected)
            );
        }
        assert_eq!(
            Timing::cron("CRON_TZ=Asia/Tokyo @daily", "UTC", &ZoneRules::default()),
            Timing::cron("@daily", "Asia/Tokyo", &ZoneRules::default())
        );
        for invalid in [
            "0 24/2 * * *",
            "0 25-2 * * *",
            "0 5-2/0 * * *",
            "0 0 * * Mö",
            "@every 5m",
        ] {
            let error = Timing::cron(invalid, "UTC", &ZoneRules::default())
                .expect_err(invalid)
                .to_string();
            assert!(error.contains(invalid), "{error}");
        }
    }

    #[test]
    fn probable_mistakes_get_a_warning() {
        let warnings = |cron: &str| {
            Timing::cron(cron, "UTC", &ZoneRules::default())
                .expect(cron)
                .warnings()
                .join("\n")
        };
        assert!(warnings("*/90 * * * *").contains("matches only 0,"));
        assert!(warnings("*/45 * * * *").contains("matches only 0 and 45,"));
        assert!(warnings("0 0 */2 * MON").contains("+MON"));
        for unambiguous in ["*/30 */24 * * *", "0 0 */2 * +MON", "0 0 */2 * *", "@daily"] {
            assert_eq!(warnings(unambiguous), "");
        }
    }
}
