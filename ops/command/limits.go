package command

// limitsOptions are the flags that only limits has.
type limitsOptions struct{}

var limitsCommand = command{name: "limits", about: "Change the concurrency or the rate limit of a job kind.", flags: printing}
