package backlog

import (
	"cmp"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
)

// LongestSilence is after how long without a delivery an unfinished message counts as stuck. It is six times [ack.LongestRetry].
const LongestSilence = deadletter.LongestSilence

// IsStuckDelivery reports whether a record needs an operator: nobody knows whether its effect has happened, or its message has stopped
// coming.
func IsStuckDelivery(r ack.Record) bool { return hasUnknownOutcome(r) || isSilent(r) }

// AwaitsReopening reports whether a message was given up, and an operator can still decide to give it new attempts. Any other that was
// given up is final, like a declined card, and raises no alarm.
func AwaitsReopening(r ack.Record) bool {
	isDecided := r.Operator != "" && !r.OperatorAt.Before(r.ReservedAt) // an operator has given it up, and knows
	return r.CanReopen() && !isDecided && !strings.HasPrefix(r.Key, jobstep.CallPrefix)
}

// IsRunningDelivery reports whether a worker handles the message of a record, or makes its call.
func IsRunningDelivery(r ack.Record) bool { return isUnderWay(r) && r.IsReserved() }

// IsWaitingDelivery reports whether a record waits for its message to come again, or for a relay, and needs no operator.
func IsWaitingDelivery(r ack.Record) bool { return isUnderWay(r) && !r.IsReserved() }

func isUnderWay(r ack.Record) bool {
	isOpen := r.State == ack.Received || r.State == ack.Reserved || r.State == ack.PendingEffect || r.State == ack.EffectConfirmed
	return isOpen && !inspect.IsFailedCall(r) && !IsStuckDelivery(r)
}

// hasUnknownOutcome is also true of a call whose worker has died. The state of such a record changes only with its next reservation.
func hasUnknownOutcome(r ack.Record) bool {
	isCall := r.Terms.Effect == ack.ExternalWithKey || r.Terms.Effect == ack.ExternalWithoutLookup
	return r.State == ack.EffectIndeterminate || isCall && r.Unanswered && !r.IsReserved() && !r.State.IsFinished()
}

func isSilent(r ack.Record) bool {
	return !r.IsReserved() && !waitingSince(r).IsZero() && (r.IsOverdue() || r.AsOf.Sub(lastHandled(r)) > LongestSilence)
}

// waitingSince returns since when a record waits for a delivery, a look-up or its local commit, or zero if it does not. The ledger does
// not know the delay after which a broker delivers again.
func waitingSince(r ack.Record) time.Time {
	switch {
	case r.State.IsFinished(), ack.Decide(r).Acknowledge, inspect.IsFailedCall(r):
		return time.Time{}
	case r.State == ack.EffectIndeterminate: // here and next, deliveries that get no further don't make it younger
		return cmp.Or(r.AttemptedAt, r.ReceivedAt)
	case r.State == ack.EffectConfirmed:
		return r.EvidencedAt
	case r.IsReserved():
		return time.Time{}
	case isBetweenAttempts(r): // attempts that fail don't make it younger either
		return latest(r.ReceivedAt, r.OperatorAt)
	}
	return lastHandled(r)
}

// isBetweenAttempts reports whether a gate has tried a message that no worker holds, and must try it again. The calls
// of jobs and flows don't count, because their jobs raise the alarm. Nor does a first attempt whose worker has died,
// because that attempt may have been healthy for a long time.
func isBetweenAttempts(r ack.Record) bool {
	hasFailed := r.Attempts > 1 || (r.Attempts == 1 && !r.Unanswered)
	return r.State == ack.Reserved && hasFailed && !strings.HasPrefix(r.Key, jobstep.CallPrefix)
}

// lastHandled returns when a record that no worker holds was reserved last, or when that reservation was lost.
func lastHandled(r ack.Record) time.Time { return latest(r.ReceivedAt, r.ReservedAt, r.LeaseUntil) }
