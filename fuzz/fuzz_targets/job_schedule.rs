#![no_main]

zk_fuzz::target!("job_schedule");
