package jobhost

import (
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
)

// A LimitScopeError refuses a request with the flag WithinQueue that would change a named limit for other queues too. A server turns it
// into its own error for a missing right.
type LimitScopeError struct {
	Verb  string // "define" or "pause"
	Limit string
}

func (e *LimitScopeError) Error() string {
	return fmt.Sprintf("to %s the limit %q, the caller needs the scope of the whole event store", e.Verb, e.Limit)
}

// Is reports whether target is the error's kind.
func (e *LimitScopeError) Is(target error) bool { return target == countersign.ErrRefused }

// A LimitsChange makes the limits of a ConfigureTrigger request hold, whatever the program sets afterwards.
type LimitsChange struct {
	IsReset bool        // it ends all overrides instead
	Seen    *SeenLimits // can be nil

	// HasArrived is set by the engine. It stays false behind a wrapper that builds the request anew.
	HasArrived atomic.Bool
}

// GobEncode keeps only IsReset, because the other fields work within one process. Without it, package gob would refuse each
// ConfigureTrigger request.
func (c *LimitsChange) GobEncode() ([]byte, error) { return strconv.AppendBool(nil, c.IsReset), nil }

// GobDecode reads what GobEncode has written.
func (c *LimitsChange) GobDecode(data []byte) (err error) {
	c.IsReset, err = strconv.ParseBool(string(data))
	return err
}

// SeenLimits are the limits of a trigger that an operator has based a change on. The engine compares them under the trigger's lock.
type SeenLimits struct {
	Concurrency int
	RateLimit   RateLimit
	Refusal     error // what ConfigureTrigger returns if they differ
}

// A RateLimit converts to an occurrence.RateLimit, whose package imports this one.
type RateLimit struct {
	Count  int
	Period time.Duration
	Burst  int
}
