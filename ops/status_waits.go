package ops

// WaitCounts are the jobs in the state "waiting", by the reason of their wait. Each job is counted once. The JSON names are those of
// [Item].Wait, and [Filter].State takes them too. A store that does not tell the reasons leaves all counts at 0.
type WaitCounts = struct {
	Due              int `json:"due,omitzero"`               // they could begin, and need a worker or free concurrency
	Scheduled        int `json:"scheduled,omitzero"`         // their time has not come, or their handler has postponed them
	Retrying         int `json:"retrying,omitzero"`          // their last attempt has failed
	Sleeping         int `json:"sleeping,omitzero"`          // they sleep between two steps
	AwaitingSignal   int `json:"awaiting_signal,omitzero"`   // flows that wait for a signal
	AwaitingChildren int `json:"awaiting_children,omitzero"` // flows that wait for their children
	InDoubt          int `json:"in_doubt,omitzero"`          // nobody knows whether one of their calls has happened
	Held             int `json:"held,omitzero"`              // the deployed code can't go on with what they have stored
	RateLimited      int `json:"rate_limited,omitzero"`      // they could begin, but for the rate limit of their kind, or for a named limit
	BehindOrderKey   int `json:"behind_order_key,omitzero"`  // an earlier job with their order key is unfinished
}
