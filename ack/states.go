package ack

// An Event is what happens to a record.
type Event string

// The events. The comment says what [Step].Value is, if it has one.
const (
	Admit                   Event = "admit"                 // the message was delivered: see [Ledger.AdmitDelivery]
	Reserve                 Event = "reserve"               // a worker takes the message
	Renew                   Event = "renew"                 // the worker extends its reservation
	GiveBack                Event = "give_back"             // the worker ends its reservation, and another one can reserve the message
	Intent                  Event = "intent"                // the effect was handed over: the id of what a relay publishes
	HandoffCommitted        Event = "handoff_committed"     // the handoff is enough: the effect counts as confirmed
	AttemptBegun            Event = "attempt"               // an attempt begins: its id
	Evidenced               Event = "evidenced"             // the effect has happened: the id of the evidence
	Denied                  Event = "denied"                // the latest attempt certainly had no effect: the reason
	ResponseLost            Event = "response_lost"         // nobody knows whether the latest attempt had its effect: the reason
	Interrupted             Event = "interrupted"           // the latest attempt was stopped before it had an effect, and does not count: the reason
	Found                   Event = "found"                 // a look-up or a person says that the effect has happened: the id of the evidence
	Absent                  Event = "absent"                // a look-up or a person says that the effect has not happened
	LocalCommitted          Event = "local_committed"       // the evidence is committed in your database: a reference to that commit
	Acknowledging           Event = "acknowledging"         // the broker is told next
	AcknowledgmentConfirmed Event = "acknowledged"          // the broker has confirmed the acknowledgment: optionally, the id of that delivery
	AcknowledgmentFailed    Event = "acknowledgment_failed" // the acknowledgment has failed: the reason
	GiveUp                  Event = "give_up"               // nobody may try again: the reason
	DeadLettered            Event = "dead_lettered"         // the message was stored as a dead letter: its id
	Reopen                  Event = "reopen"                // a person gives a message new attempts: see [Record.CanReopen]. It needs no reservation
)

const (
	evidenceValue = "evidence"
	reasonValue   = "reason"
	deliveryValue = "delivery"
)

// values says what the value of an event is; empty if it has none.
var values = map[Event]string{
	Reserve: "", Renew: "", GiveBack: reasonValue, Intent: "handoff", HandoffCommitted: "", AttemptBegun: "attempt", Evidenced: evidenceValue, Denied: reasonValue, ResponseLost: reasonValue, Interrupted: reasonValue,
	Found: evidenceValue, Absent: "", LocalCommitted: "reference", Acknowledging: "", AcknowledgmentConfirmed: deliveryValue, AcknowledgmentFailed: reasonValue, GiveUp: reasonValue, DeadLettered: evidenceValue,
	Reopen: "",
}

// IsFinished reports whether nobody can reserve the message any more, unless a person reopens it.
func (s State) IsFinished() bool { return s == Acknowledged || s == TerminalFailure }

// An Action is what is safe to do next with a message.
type Action string

// The actions.
const (
	RejectOrRetain      Action = "reject_or_retain"     // refuse the delivery: it can't be matched to a record
	KeepLive            Action = "keep_live"            // handle the message, or wait for the relay
	RetryOrEnd          Action = "retry_or_end"         // let the message come again for another attempt
	Reconcile           Action = "reconcile"            // find out whether the effect has happened
	CommitLocalState    Action = "commit_local_state"   // commit in your database that there is evidence
	Acknowledge         Action = "acknowledge"          // acknowledge the message
	RetryAcknowledgment Action = "retry_acknowledgment" // acknowledge it again: the broker has not confirmed it
	KeepTerminal        Action = "keep_terminal"        // reject the message, and never handle it again
)

// A Decision says whether a message can be acknowledged.
type Decision struct {
	Acknowledge bool
	Next        Action
	Why         string // a sentence for logs
}

// Decide decides from the evidence alone whether a message can be acknowledged, and what is safe to do next. It is
// the only place that does so.
func Decide(r Record) Decision {
	switch r.State {
	case TerminalFailure:
		return Decision{false, KeepTerminal, "nobody may try again"}
	case Acknowledged:
		return Decision{true, Acknowledge, "the broker has confirmed it before"}
	case AcknowledgmentPending:
		return Decision{true, RetryAcknowledgment, "the effect is confirmed, and the broker's answer is missing"}
	case EffectConfirmed:
		if r.Reference == "" {
			return Decision{false, CommitLocalState, "the effect is confirmed, and the database doesn't know it yet"}
		}
		return Decision{true, Acknowledge, "the effect is confirmed, and the database knows it"}
	case EffectIndeterminate:
		return Decision{false, Reconcile, "nobody knows whether the effect has happened"}
	case Received, Reserved, PendingEffect:
		switch {
		case r.Key == "" || r.Fingerprint == (Fingerprint{}):
			return Decision{false, RejectOrRetain, "nothing identifies the message"}
		case r.Unanswered && !r.IsReserved():
			return Decision{false, Reconcile, "an attempt has no answer, and its worker is gone"}
		case r.Denied:
			return Decision{false, RetryOrEnd, "the last attempt had no effect"}
		}
		return Decision{false, KeepLive, "there is no evidence of the effect yet"}
	}
	return Decision{false, RejectOrRetain, "there is no record, or the key belongs to another message"}
}
