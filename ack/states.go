package ack

// A State is what the ledger knows about the effect of a message.
type State string

// The states of a record.
const (
	Received              State = "received"               // delivered, and nobody has begun
	Conflicting           State = "conflicting"            // only of deliveries: the key belongs to another message
	Reserved              State = "reserved"               // a worker has reserved it at least once. Whether one holds it now: [Record.IsReserved]
	PendingEffect         State = "pending_effect"         // the effect is handed over to a relay, without evidence yet
	EffectIndeterminate   State = "effect_indeterminate"   // it may have happened, and nobody knows
	EffectConfirmed       State = "effect_confirmed"       // there is evidence that it has happened
	AcknowledgmentPending State = "acknowledgment_pending" // the broker was told, or will be, and has not confirmed it
	Acknowledged          State = "acknowledged"           // the broker has confirmed the acknowledgment
	TerminalFailure       State = "terminal_failure"       // nobody will try again, unless an operator reopens it
)

// IsFinished reports whether nobody can reserve the message any more, unless a person reopens it.
func (s State) IsFinished() bool { return s == Acknowledged || s == TerminalFailure }

// NeedsAttention reports whether records in this state are listed for operators. With EffectConfirmed, a message has had its effect, but
// your database may not know that. If the message never comes again, the record stays like that.
func (s State) NeedsAttention() bool {
	return s == EffectIndeterminate || s == EffectConfirmed || s == TerminalFailure
}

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
