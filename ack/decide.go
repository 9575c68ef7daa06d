package ack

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
