package rules

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/relay"
)

// An OwnerLease is the state of an owner that has effects to publish. All relays see the same one, so only one of them
// publishes the owner's effects at a time.
type OwnerLease struct {
	Kind  string    // of the first effect: only a relay for this kind can claim it
	At    time.Time // when a relay can claim it: now, after a pause, or when the lease ends; zero if there is nothing to publish
	Epoch uint64    // of the last lease
	Relay string    // that holds the lease, or empty

	EffectID  string // the first effect of the last lease
	Attempts  int    // to publish it, which have failed or have ended without any news
	LastError string

	Given   uint64 // the last lease covers effects that were accepted up to this position
	Through uint64 // effects that were accepted up to this position may have been published
}

// PublicationID returns the id under which an effect is published: a UUID of version 8.
func PublicationID(storeID, owner, effect string) string {
	const version = "8"
	sum := digest.Of("countersign/publication/v1", storeID, owner, effect)
	variant := "89ab"[sum[16]%4:][:1]
	return sum[:8] + "-" + sum[8:12] + "-" + version + sum[13:16] + "-" + variant + sum[17:20] + "-" + sum[20:32]
}

// IsExhausted reports whether the first effect must be parked, because all of its attempts have failed, or
// have ended without any news. With a limit of 0, only the latter count. Call it on the result of [OwnerLease.Begin].
func (l OwnerLease) IsExhausted(limit int) bool {
	if limit == 0 {
		return l.LostAttempts() >= relay.DefaultAttemptLimit
	}
	return l.Attempts >= limit
}

// Reason says why the first effect is parked.
func (l OwnerLease) Reason() string {
	return cmp.Or(l.LastError, "no relay has said how its last attempts have ended")
}

// Begin returns the state before a claim, when this is the owner's first effect.
func (l OwnerLease) Begin(first durable.Effect) OwnerLease {
	if l.Relay != "" { // the relay has never said what it has published
		l.Through, l.Relay = max(l.Through, l.Given), ""
		l.LastError = countLostAttempt(l.LastError)
	}
	l.Kind = first.Kind
	if l.EffectID != first.ID {
		l.EffectID, l.Attempts, l.LastError = first.ID, 0, ""
	}
	return l
}

// Limit returns how many effects the next lease covers. If the first one may have been published before, it is only
// that one: if the relay crashes again, it is clear which effect is to blame.
func (l OwnerLease) Limit(first durable.Effect, req relay.ClaimEffects) int {
	if l.IsRepeated(first) {
		return 1
	}
	return cmp.Or(req.Effects, relay.MaxEffects)
}

// IsRepeated reports whether an effect may have been published before.
func (l OwnerLease) IsRepeated(e durable.Effect) bool { return e.AcceptedAt <= l.Through }

// Claim leases the owner to a relay, which gets these effects.
func (l OwnerLease) Claim(req relay.ClaimEffects, effects []durable.Effect, now time.Time) OwnerLease {
	l.Epoch = max(l.Epoch+1, uint64(max(now.UnixMicro(), 0))) //nolint:gosec // it is not negative
	l.Relay, l.At = req.Relay, now.Add(leaseOf(req.Lease))
	l.Attempts++
	l.Given = effects[len(effects)-1].AcceptedAt
	return l
}

func leaseOf(d time.Duration) time.Duration {
	return min(cmp.Or(d, relay.DefaultLease), relay.MaxLease)
}

// Retry returns the state after an operator has put an effect back into the queue. It may have been published before.
func (l OwnerLease) Retry(e durable.Effect) OwnerLease {
	l.Through = max(l.Through, e.AcceptedAt)
	if l.EffectID == e.ID {
		l.Attempts, l.LastError = 0, ""
	}
	return l
}

// longestRetryAfter keeps a receiver's mistake from holding up an owner for ever.
const longestRetryAfter = 24 * time.Hour

// Settle returns the state after a request of the relay that holds the lease. t is nil if the owner has none. other
// is the effect that has failed, or whose publication was interrupted.
func Settle(t *OwnerLease, req relay.SettleEffects, other durable.Effect, now time.Time) (next OwnerLease, err error) {
	if t == nil || t.Relay == "" || t.Epoch != req.Epoch {
		return OwnerLease{}, &relay.LeaseLostError{Lease: req.Lease}
	}
	next = *t
	if req.Renew > 0 {
		next.At = now.Add(leaseOf(req.Renew))
		return next, nil
	}
	next.Relay, next.At = "", now
	next.Through = max(next.Through, other.AcceptedAt)
	if req.Failed == "" { // the attempt doesn't count
		next.Attempts = max(next.Attempts-1, 0)
		return next, nil
	}
	if next.EffectID != req.Failed {
		next.EffectID, next.Attempts = req.Failed, 1
	}
	next.LastError = errorOfFailure(req.Error)
	if !req.Park {
		backoff := repeat.Delay(next.Attempts, relay.FirstRetry, relay.LongestRetry)
		next.At = now.Add(max(backoff, min(req.RetryAfter, longestRetryAfter)))
	}
	return next, nil
}

// IsAhead reports whether At is later than any lease or pause that begins now would end. Then the store's clock was set back.
func (l OwnerLease) IsAhead(now time.Time) bool {
	var longest time.Duration
	switch {
	case l.Relay != "":
		longest = relay.MaxLease
	case l.Attempts > 0 || l.LastError != "":
		longest = longestRetryAfter
	}
	return clockjump.IsAhead(l.At.Add(-longest), now)
}

// An attempt is lost if its lease ends without any news, as when its relay dies. Until an effect has failed, all its
// attempts are lost ones. After a failure, their number stands before the text of LastError. There operators see it,
// and releases that don't know it carry it along, or replace it with the next failure.
const (
	beforeLostCount = "attempts that have ended without any news: "
	afterLostCount  = ", after this error: "
)

// LostAttempts returns how many attempts of the first effect have ended without any news since its last failure. Call
// it on the result of [OwnerLease.Begin].
func (l OwnerLease) LostAttempts() int {
	if l.LastError == "" {
		return l.Attempts
	}
	lost, _ := splitLastError(l.LastError)
	return min(lost, l.Attempts)
}

// countLostAttempt returns LastError after one more lost attempt.
func countLostAttempt(lastError string) string {
	if lastError == "" {
		return ""
	}
	lost, failure := splitLastError(lastError)
	return joinLastError(lost+1, failure)
}

// errorOfFailure returns LastError after a failure. A text that could be read as a count gets the true one before it.
func errorOfFailure(text string) string {
	if strings.HasPrefix(text, beforeLostCount) {
		return joinLastError(0, text)
	}
	return repeat.ErrorText(text, relay.MaxErrorBytes)
}

func joinLastError(lost int, failure string) string {
	return repeat.ErrorText(beforeLostCount+strconv.Itoa(lost)+afterLostCount+failure, relay.MaxErrorBytes)
}

func splitLastError(lastError string) (lost int, failure string) {
	rest, hasPrefix := strings.CutPrefix(lastError, beforeLostCount)
	count, failure, hasCount := strings.Cut(rest, afterLostCount)
	lost, err := strconv.Atoi(count)
	if !hasPrefix || !hasCount || err != nil || lost < 0 {
		return 0, lastError
	}
	return lost, failure
}
