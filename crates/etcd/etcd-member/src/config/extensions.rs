//! The settings of extensions, which the core carries without reading them.

use std::{any::Any, fmt::Debug};

use quorate_duties::Features;

/// The settings of one extension, or a part of them.
pub trait ExtensionConfig: Any + Clone + Debug + Send + Sync {
    /// The features that these settings enable, for the table of those that do not combine.
    fn features(&self) -> Features {
        Features::default()
    }

    /// The places to which these settings send backups, each with its flag. A restore reads them.
    fn backup_places(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

/// At most one value of each type of [`ExtensionConfig`].
#[derive(Debug, Default)]
pub struct ExtensionConfigs(Vec<Box<dyn Entry>>);

impl ExtensionConfigs {
    /// The value of this type, if one was set.
    pub fn get<T: ExtensionConfig>(&self) -> Option<&T> {
        self.0.iter().find_map(|entry| (&**entry as &dyn Any).downcast_ref())
    }

    /// A copy of the value of this type, or its default.
    pub fn of<T: ExtensionConfig + Default>(&self) -> T {
        self.get().cloned().unwrap_or_default()
    }

    /// The value of this type, which begins as its default.
    #[expect(clippy::missing_panics_doc, reason = "the value is inserted before it is looked up")]
    pub fn edit<T: ExtensionConfig + Default>(&mut self) -> &mut T {
        if self.get::<T>().is_none() {
            self.0.push(Box::new(T::default()));
        }
        let found = self.0.iter_mut().find_map(|it| (&mut **it as &mut dyn Any).downcast_mut());
        found.expect("the value is there")
    }

    /// Sets or replaces the value of its type.
    pub fn set<T: ExtensionConfig>(&mut self, value: T) {
        self.0.retain(|entry| !(&**entry as &dyn Any).is::<T>());
        self.0.push(Box::new(value));
    }

    /// The features that all values enable.
    pub fn features(&self) -> Features {
        self.0.iter().fold(Features::default(), |all, entry| all.union(entry.enabled()))
    }

    /// The [places of backups](ExtensionConfig::backup_places) that all values name.
    pub fn backup_places(&self) -> Vec<(&'static str, String)> {
        self.0.iter().flat_map(|entry| entry.places()).collect()
    }
}

impl Clone for ExtensionConfigs {
    fn clone(&self) -> Self {
        Self(self.0.iter().map(|entry| entry.copy()).collect())
    }
}

/// The part of [`ExtensionConfig`] that a trait object can have.
trait Entry: Any + Debug + Send + Sync {
    fn copy(&self) -> Box<dyn Entry>;

    fn enabled(&self) -> Features;

    fn places(&self) -> Vec<(&'static str, String)>;
}

impl<T: ExtensionConfig> Entry for T {
    fn copy(&self) -> Box<dyn Entry> {
        Box::new(self.clone())
    }

    fn enabled(&self) -> Features {
        self.features()
    }

    fn places(&self) -> Vec<(&'static str, String)> {
        self.backup_places()
    }
}

#[cfg(test)]
mod tests {
    use quorate_duties::Feature;

    use super::*;

    #[derive(Clone, Debug, Default, PartialEq)]
    struct Switch<const IS_SITE: bool>(bool);

    impl<const IS_SITE: bool> ExtensionConfig for Switch<IS_SITE> {
        fn features(&self) -> Features {
            Features::default().set(if IS_SITE { Feature::Site } else { Feature::Archive }, self.0)
        }
    }

    #[test]
    fn each_type_has_one_value_and_adds_its_features() {
        let mut configs = ExtensionConfigs::default();
        assert_eq!(configs.get::<Switch<true>>(), None);
        configs.edit::<Switch<true>>().0 = true;
        configs.set(Switch::<false>(true));
        let both = configs.clone();
        configs.set(Switch::<true>(false));
        assert_eq!(configs.features(), Features::of(Feature::Archive));
        assert_eq!(both.features(), Features::of(Feature::Archive).with(Feature::Site));
    }
}
