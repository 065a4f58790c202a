//! Knobs, and the envelope that clamps, rate-limits and reverts advice for them.

/// The longest lifetime of advice that is not renewed.
const ADVICE_AGE_MS_MAX: u64 = 3_600_000;

/// A value that a family recommends for a knob.
#[derive(Clone, Debug, PartialEq)]
pub struct Advice {
    /// The knob's name.
    pub knob: &'static str,
    /// In the knob's unit.
    pub value: f64,
    /// When the knob goes back to its default.
    pub expires_ms: u64,
    /// The reason, in one sentence.
    pub evidence: String,
}

/// A setting that advice may change, and its bounds. Every value within them must be safe.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct KnobSpec {
    /// Its name.
    pub name: &'static str,
    /// The unit of its values.
    pub unit: &'static str,
    /// The least value.
    pub min: f64,
    /// The greatest value.
    pub max: f64,
    /// The value without advice.
    pub default: f64,
    /// The least time between two changes.
    pub interval_ms: u64,
    /// The greatest factor of one change of a positive value.
    pub ratio_max: f64,
}

#[derive(Clone, Debug)]
struct Knob {
    spec: KnobSpec,
    value: f64,
    /// The value last passed to the member.
    told: f64,
    changed_ms: Option<u64>,
    /// The family whose advice is in force, and until when.
    holder: Option<(&'static str, u64)>,
}

/// The values in force.
#[derive(Clone, Debug, Default)]
pub struct KnobEnvelope(Vec<Knob>);

impl KnobEnvelope {
    /// All knobs at their defaults.
    pub fn new(specs: Vec<KnobSpec>) -> Self {
        let knob = |spec: KnobSpec| Knob {
            spec,
            value: spec.default,
            told: spec.default,
            changed_ms: None,
            holder: None,
        };
        Self(specs.into_iter().map(knob).collect())
    }

    /// Takes advice as far as the knob's bounds and rate allow, and returns the value in force.
    ///
    /// # Errors
    /// The knob is unknown or held by another family, the value is no number, or it has expired.
    pub fn offer(
        &mut self,
        now_ms: u64,
        family: &'static str,
        advice: &Advice,
    ) -> Result<f64, String> {
        self.expire(now_ms);
        let knob = self.0.iter_mut().find(|knob| knob.spec.name == advice.knob);
        let knob = knob.ok_or("there is no such knob")?;
        if advice.value.is_nan() {
            return Err("the value is not a number".into());
        }
        if advice.expires_ms <= now_ms {
            return Err("it has expired".into());
        }
        if let Some((holder, _)) = knob.holder.filter(|(holder, _)| *holder != family) {
            return Err(format!("{holder} holds this knob"));
        }
        let KnobSpec { min, max, interval_ms, ratio_max, .. } = knob.spec;
        let until_ms = advice.expires_ms.min(now_ms.saturating_add(ADVICE_AGE_MS_MAX));
        knob.holder = Some((family, until_ms));
        if knob.changed_ms.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) >= interval_ms) {
            let mut value = advice.value;
            if knob.value > 0.0 {
                value = value.min(knob.value * ratio_max).max(knob.value / ratio_max);
            }
            value = value.min(max).max(min);
            if value.to_bits() != knob.value.to_bits() {
                (knob.value, knob.changed_ms) = (value, Some(now_ms));
            }
        }
        Ok(knob.value)
    }

    /// Reverts the knobs whose advice has expired.
    pub fn expire(&mut self, now_ms: u64) {
        self.revert(|_, (_, until_ms)| until_ms <= now_ms);
    }

    /// Reverts one knob that a family holds, or all of them.
    pub fn withdraw(&mut self, family: &str, knob: Option<&str>) {
        self.revert(|name, (holder, _)| holder == family && knob.is_none_or(|knob| knob == name));
    }

    fn revert(&mut self, is_over: impl Fn(&str, (&str, u64)) -> bool) {
        for knob in &mut self.0 {
            if knob.holder.is_some_and(|holder| is_over(knob.spec.name, holder)) {
                (knob.value, knob.holder) = (knob.spec.default, None);
            }
        }
    }

    /// The value in force.
    pub fn value(&self, knob: &str) -> Option<f64> {
        self.0.iter().find(|it| it.spec.name == knob).map(|it| it.value)
    }

    /// The bounds of a knob.
    pub fn spec(&self, knob: &str) -> Option<&KnobSpec> {
        self.0.iter().map(|it| &it.spec).find(|spec| spec.name == knob)
    }

    /// The knobs whose values have changed since the last call.
    pub fn take_changes(&mut self) -> Vec<(&'static str, f64)> {
        let changed = self.0.iter_mut().filter(|knob| knob.value.to_bits() != knob.told.to_bits());
        let tell = |knob: &mut Knob| {
            knob.told = knob.value;
            (knob.spec.name, knob.value)
        };
        changed.map(tell).collect()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::frame) const BATCH: KnobSpec = KnobSpec {
        name: "batch",
        unit: "entries",
        min: 8.0,
        max: 50.0,
        default: 16.0,
        interval_ms: 1000,
        ratio_max: 2.0,
    };

    pub(in crate::frame) fn advice(value: f64) -> Advice {
        Advice { knob: "batch", value, expires_ms: u64::MAX, evidence: "a test".into() }
    }

    #[test]
    fn advice_is_clamped_rate_limited_and_reverted() {
        let mut envelope = KnobEnvelope::new(vec![BATCH]);
        let mut offer = |now_ms, family, value| envelope.offer(now_ms, family, &advice(value));
        assert_eq!(offer(0, "a", f64::INFINITY), Ok(32.0));
        assert_eq!(offer(999, "a", 1e9), Ok(32.0));
        assert_eq!(offer(1000, "a", 1e9), Ok(50.0));
        assert_eq!(offer(2000, "a", -1.0), Ok(25.0));
        assert_eq!(offer(3000, "a", f64::NAN), Err("the value is not a number".into()));
        assert_eq!(offer(3000, "b", 9.0), Err("a holds this knob".into()));
        envelope.expire(1999 + ADVICE_AGE_MS_MAX);
        assert_eq!(envelope.take_changes(), [("batch", 25.0)]);
        envelope.expire(2000 + ADVICE_AGE_MS_MAX);
        assert_eq!(envelope.take_changes(), [("batch", 16.0)]);
        assert_eq!(envelope.take_changes(), []);
    }
}
