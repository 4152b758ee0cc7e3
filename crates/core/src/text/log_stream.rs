//! Where a line of a log comes from.

crate::named_enum! {
    #[derive(serde::Serialize, serde::Deserialize)]
    pub enum LogStream {
        Out = "out",
        Err = "err",
        /// The response that failed a health check.
        Check = "check",
        /// An edge's line about a request that failed or was slow.
        Request = "request",
        /// Says that lines are missing, and why.
        Notice = "notice",
    }
}
