package model

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

// Limits say how many jobs of a kind can run, over all workers. Each tenant has its own.
type Limits struct {
	Concurrency int                  `json:"concurrency"`
	RateLimit   occurrence.RateLimit `json:"rate_limit,omitzero"` // zero if there is none
}

// A LimitSource says where a limit comes from. It is empty if the store can't tell.
type LimitSource string

const (
	FromCode      LimitSource = "code"       // it is what the options of the job or the flow say
	FromOverride  LimitSource = "override"   // ops.ChangeLimits has set it, and it holds until an operator changes or resets it
	FromConfigure LimitSource = "configured" // [occurrence.Configure] has set it, or an older release has ended an override. The program can change it
	FromDefault   LimitSource = "default"    // nobody has set it, and no worker has brought options so far
)

// KindLimits are the limits of a job kind in one tenant. A [LimitUse] has the same fields for a named limit.
type KindLimits struct {
	Subject countersign.Subject `json:"subject"`
	Name    string              `json:"name"` // the trigger
	Tenant  string              `json:"tenant,omitzero"`

	Limits                      // in effect
	ConcurrencyFrom LimitSource `json:"concurrency_from,omitzero"`
	RateLimitFrom   LimitSource `json:"rate_limit_from,omitzero"`

	// Code has the limits in the options that a worker has brought last. It is nil before the kind's first claim in this tenant, and
	// for a handler without [occurrence.JobOptions].
	Code *Limits `json:"code,omitzero"`

	// LastChange is the latest change by an operator, if it is among the newest 200 entries of the audit log. Its reason ends
	// with the old and the new values.
	LastChange *Act `json:"last_change,omitzero"`

	Seen string `json:"seen"` // for [LimitsChange].Seen
}

// A LimitsChange is the request of ops.ChangeLimits. What it leaves zero stays as it is.
type LimitsChange struct {
	Subject countersign.Subject // a job kind in one tenant, as ops.ReadLimits returns it; or a named limit or its key, as ops.ReadNamedLimits does

	Concurrency int // from 1 to [occurrence.Unlimited], or to 10,000 in a named limit. To let no job begin, use [Pause]
	RateLimit   occurrence.RateLimit
	NoRateLimit bool // remove the rate limit
	Reset       bool // instead of the fields above: give both limits back to the program
	Resume      bool // instead of all these: end the pause of a named limit or of a key. The job that was throttled stays postponed

	Operator string // who decides; the caller must have authenticated them
	Reason   string // required
	Seen     string // that of the [KindLimits] that the operator has looked at; optional
	DryRun   bool   // return the result, and change nothing
}

// ChangedLimits is the result of ops.ChangeLimits.
type ChangedLimits struct {
	KindLimits        // after the change. In a dry run, Seen and LastChange are those from before
	Before     Limits `json:"before"`
}

// A LimitUse has the values and the use of a named limit, or of one of its keys.
type LimitUse struct {
	// Name is that of the limit, and Tenant is empty. A Concurrency of 0 is any number. A key has the values and the sources of its
	// limit, unless it has its own.
	KindLimits

	Key         string    `json:"key,omitzero"`
	Running     int       `json:"running"`               // the jobs that hold a place
	IsFull      bool      `json:"full,omitzero"`         // its concurrency or its rate lets no job begin now
	PausedUntil time.Time `json:"paused_until,omitzero"` // a job was throttled, so none begins before it; zero if it is not paused
}

// A NamedLimit is a limit that job kinds share: see [github.com/countersign/countersign/occurrence.Limit].
type NamedLimit struct {
	LimitUse // of a limit per key: the values for each key, and the sum of Running. Only its keys can be full or paused

	EventStore string   `json:"event_store"`
	PerKey     bool     `json:"per_key,omitzero"`
	Kinds      []string `json:"kinds"` // the triggers that use it

	// Keys has at most 20 keys of a limit per key: the fullest ones, then paused ones, then those with values of their own.
	Keys []LimitUse `json:"keys,omitempty"`

	ActiveKeys int  `json:"active_keys,omitzero"` // the keys that have running jobs, are full, or are paused
	FullKeys   int  `json:"full_keys,omitzero"`
	PausedKeys int  `json:"paused_keys,omitzero"`
	AtLeast    bool `json:"at_least,omitzero"` // not all keys were looked at, so the counts and Running can be greater
}
