//! A tonic provider and consumer that meet in Dubbo's registry.
