package occurrence

import (
	"time"

	"github.com/countersign/countersign"
)

// A RateLimit limits how often jobs of a trigger in one queue begin, over all workers and by the store's
// clock. Each attempt counts, and so does going on after a sleep. The zero value is no limit.
type RateLimit struct {
	Count  int           // so many, at most 1,000,000
	Period time.Duration // in this time, from a millisecond to 366 days

	// Burst is how many jobs can begin at once after a pause, at most Count. A period can then have
	// Count + Burst - 1 of them. With 0, jobs are spread over the period, and no period has more than Count.
	Burst int `json:",omitzero"`
}

// A Definition has the settings that a worker's code gives to a trigger: see [JobOptions].
//
// A claim stores each setting that differs from the definition which it finds stored. So a deployment
// changes what has changed in the code, and the other settings stay as [ConfigureTrigger] has set them.
// What was configured before a queue's first job stays, too. In a tenant's queue, all that was configured stays until it is reset.
type Definition struct {
	AttemptLimit int       `json:",omitzero"` // as JobOptions.Attempts
	LiveLeases   int       `json:",omitzero"` // 0 is Unlimited
	RateLimit    RateLimit `json:",omitzero"`

	// GivesUp makes the store record a job of [GiveUpTrigger] for each quarantined one. It has the same
	// idempotency id.
	GivesUp bool `json:",omitzero"`
}

const (
	greatestLimit = 1_000_000
	longestPeriod = 366 * 24 * time.Hour
)

func (d Definition) check(trigger string) error {
	if err := countersign.CheckIdentity("trigger", trigger); err != nil {
		return err
	}
	if d.GivesUp {
		if err := countersign.CheckIdentity("trigger", GiveUpTrigger(trigger)); err != nil {
			return err
		}
	}
	return checkLimits(d.AttemptLimit, d.LiveLeases, d.RateLimit)
}

func checkLimits(attempts, liveLeases int, rate RateLimit) error {
	switch {
	case attempts < 0 || attempts > greatestLimit:
		return &countersign.MalformedError{Field: "attempt limit", Reason: "is not between 0 and 1000000"}
	case liveLeases < 0 || liveLeases > greatestLimit:
		return &countersign.MalformedError{Field: "limit of live leases", Reason: "is not between 0 and 1000000"}
	case rate == RateLimit{}:
		return nil
	case rate.Count < 1 || rate.Count > greatestLimit:
		return &countersign.MalformedError{Field: "rate limit's count", Reason: "is not between 1 and 1000000"}
	case rate.Period < time.Millisecond || rate.Period > longestPeriod:
		return &countersign.MalformedError{Field: "rate limit's period", Reason: "is not between a millisecond and 366 days"}
	case rate.Burst < 0 || rate.Burst > rate.Count:
		return &countersign.MalformedError{Field: "rate limit's burst", Reason: "is not between 0 and its count"}
	}
	return nil
}
