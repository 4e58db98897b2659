//! The application: an order is charged, waits for its address, is packed and ships. Otherwise it is refunded.

use std::time::Duration;

use zk_recipes::jobs::{Attempt, Failure};

use crate::shop;

/// The step in progress can run twice, so each call to the shop has the order as its idempotency key.
pub async fn fulfil(item: String, attempt: Attempt) -> Result<String, Failure> {
    let order = attempt.job_id();
    let receipt = attempt.step("charge", shop::call("charge", order)).await?;
    // In a real shop, this would be hours.
    attempt.sleep("cooling-off", Duration::from_secs(2)).await?;
    let address: Option<String> = attempt.event("address", Duration::from_secs(600)).await?;
    let address = address.ok_or(Failure::permanent("the customer has sent no address"))?;
    attempt.step("pack", shop::pack(&item, order)).await?;
    let parcel = attempt.step("ship", shop::call("ship", order)).await?;
    Ok(format!("{receipt}, {parcel}, to {address}"))
}

/// Runs if the order fails for good or is cancelled.
pub async fn refund(_item: String, attempt: Attempt) -> Result<(), Failure> {
    for (step, undo) in [("ship", "recall"), ("charge", "refund")] {
        if attempt.has_begun(step).await? {
            attempt.step(undo, shop::call(undo, attempt.job_id())).await?;
        }
    }
    Ok(())
}
