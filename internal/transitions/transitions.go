// Package transitions is the state machine of a gate's record, for its rules and for what checks them.
package transitions

import "github.com/countersign/countersign/ack"

// A Transition is an event that can happen in a state.
type Transition struct {
	From  ack.State // empty if there is no record yet
	Event ack.Event
	To    ack.State
	If    string // what decides between transitions with the same event
}

// All returns everything that can happen to a record, and nothing else can.
func All() []Transition {
	all := []Transition{
		{"", ack.Admit, ack.Received, ""},
		{ack.Received, ack.Reserve, ack.Reserved, ""},
		{ack.Received, ack.GiveUp, ack.TerminalFailure, ""},
		{ack.Reserved, ack.Reserve, ack.EffectIndeterminate, "an attempt has no answer"},
		{ack.Reserved, ack.Intent, ack.PendingEffect, ""},
		{ack.Reserved, ack.AttemptBegun, ack.Reserved, ""},
		{ack.Reserved, ack.Evidenced, ack.EffectConfirmed, ""},
		{ack.Reserved, ack.Denied, ack.Reserved, "attempts are left or an earlier one is in doubt"},
		{ack.Reserved, ack.Denied, ack.TerminalFailure, "no attempts are left"},
		{ack.Reserved, ack.ResponseLost, ack.EffectIndeterminate, ""},
		{ack.Reserved, ack.Interrupted, ack.Reserved, ""},
		{ack.Reserved, ack.GiveUp, ack.TerminalFailure, ""},
		{ack.PendingEffect, ack.Reserve, ack.EffectIndeterminate, "an attempt has no answer"},
		{ack.PendingEffect, ack.HandoffCommitted, ack.EffectConfirmed, ""},
		{ack.PendingEffect, ack.AttemptBegun, ack.PendingEffect, ""},
		{ack.PendingEffect, ack.Evidenced, ack.EffectConfirmed, ""},
		{ack.PendingEffect, ack.Denied, ack.Reserved, "attempts are left and no local transaction is committed"},
		{ack.PendingEffect, ack.Denied, ack.TerminalFailure, "no attempts are left or a local transaction is committed"},
		{ack.PendingEffect, ack.ResponseLost, ack.EffectIndeterminate, ""},
		{ack.PendingEffect, ack.GiveUp, ack.TerminalFailure, ""},
		{ack.EffectIndeterminate, ack.Found, ack.EffectConfirmed, ""},
		{ack.EffectIndeterminate, ack.Absent, ack.Reserved, ""},
		{ack.EffectIndeterminate, ack.Absent, ack.TerminalFailure, "a local transaction is committed"},
		{ack.EffectIndeterminate, ack.GiveUp, ack.TerminalFailure, ""},
		{ack.EffectConfirmed, ack.LocalCommitted, ack.EffectConfirmed, ""},
		{ack.EffectConfirmed, ack.Acknowledging, ack.AcknowledgmentPending, ""},
		{ack.AcknowledgmentPending, ack.Acknowledging, ack.AcknowledgmentPending, ""},
		{ack.AcknowledgmentPending, ack.AcknowledgmentConfirmed, ack.Acknowledged, ""},
		{ack.AcknowledgmentPending, ack.AcknowledgmentFailed, ack.AcknowledgmentPending, ""},
		{ack.TerminalFailure, ack.DeadLettered, ack.TerminalFailure, ""},
		{ack.TerminalFailure, ack.Reopen, ack.Reserved, "the last attempt was denied"},
	}
	states := []ack.State{
		ack.Received, ack.Reserved, ack.PendingEffect, ack.EffectIndeterminate, ack.EffectConfirmed,
		ack.AcknowledgmentPending, ack.Acknowledged, ack.TerminalFailure,
	}
	for _, s := range states {
		all = append(all, Transition{s, ack.Admit, s, ""})
		if !s.IsFinished() && s != ack.Received {
			all = append(all, Transition{s, ack.Reserve, s, ""}, Transition{s, ack.Renew, s, ""}, Transition{s, ack.GiveBack, s, ""})
		}
	}
	return all
}

// MissingField returns what a record needs in its state and doesn't have, or nothing.
func MissingField(r ack.Record) string {
	proved := r.State == ack.EffectConfirmed || r.State == ack.AcknowledgmentPending || r.State == ack.Acknowledged
	switch {
	case proved && r.Evidence == "":
		return "evidence"
	case proved && r.State != ack.EffectConfirmed && r.Reference == "":
		return "a reference to the local commit"
	case r.Owner == "" && !r.LeaseUntil.IsZero():
		return "an owner of its reservation"
	}
	return ""
}

// IsInDoubt reports whether a call may have happened, and nobody has decided about it. That includes one that is
// running.
func IsInDoubt(r ack.Record) bool {
	return r.State == ack.EffectIndeterminate || r.State == ack.Reserved && r.Unanswered
}
