// Package ops finds what is stuck, shows what has happened to a record, and retries, skips or cancels it. The command countersign
// prints what these functions return. Your application can call them too, for example from an admin page:
//
//	page, err := ops.List(ctx, db, ops.Filter{})
//	item, err := ops.Do(ctx, db, ops.Decision{Action: ops.Retry, Subject: page.Items[0].Subject, Operator: user, Reason: reason})
//
// The store records each decision with its operator and reason: see package [github.com/countersign/countersign/audit].
package ops

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

// An Action is what an operator can do with a record.
type Action string

const (
	Retry  Action = "retry"   // try a quarantined job, a parked effect or a partition again
	Skip   Action = "skip"    // give up a parked effect, or leave out the event at which a partition fails
	Cancel Action = "cancel"  // end a job for good
	Found  Action = "found"   // the effect of a delivery has happened: see Decision.Evidence
	Absent Action = "absent"  // it has not happened, and the message is handled again when it comes
	GiveUp Action = "give_up" // nobody handles the delivery again
	Pause  Action = "pause"   // let no more jobs of a trigger begin
	Resume Action = "resume"  // let them begin again
	Close  Action = "close"   // close an owner for good
	Erase  Action = "erase"   // delete the data of an owner or a job and end it, or delete the answer to a message
)

// An Item is a record as it is now.
type Item struct {
	Subject countersign.Subject `json:"subject"`
	Title   string              `json:"title,omitzero"` // of a job its trigger and your id, of an effect its kind
	State   string              `json:"state"`          // as in "quarantined"
	Since   time.Time           `json:"since,omitzero"` // since when it is in this state, or of a delivery, when it came first; zero if that is not stored
	Error   string              `json:"error,omitzero"` // what went wrong last
	Note    string              `json:"note,omitzero"`  // what to know before a decision, in a sentence
	Actions []Action            `json:"actions,omitempty"`
	Seen    string              `json:"seen,omitzero"` // for [Decision].Seen
}

// UnknownSubjectError says that the store has no record with this name. It matches [countersign.ErrRefused].
type UnknownSubjectError struct{ Subject countersign.Subject }

func (e *UnknownSubjectError) Error() string {
	return fmt.Sprintf("ops: there is no %.1000s", string(e.Subject))
}

// Is reports whether target is the error's kind.
func (e *UnknownSubjectError) Is(target error) bool { return target == countersign.ErrRefused }

// ChangedError says that a record has changed since the operator has looked at it. Nothing was done. It matches
// [countersign.ErrConflict].
type ChangedError struct{ Subject countersign.Subject }

func (e *ChangedError) Error() string {
	return fmt.Sprintf("ops: %.1000s is not as you have seen it: look at it again", string(e.Subject))
}

// Is reports whether target is the error's kind.
func (e *ChangedError) Is(target error) bool { return target == countersign.ErrConflict }

func check(ctx context.Context, db store.Backend) error {
	if db == nil {
		return &countersign.MalformedError{Field: "store", Reason: "is nil"}
	}
	return store.CheckContext(ctx)
}

func triggerSubject(scope countersign.Scope, trigger string) countersign.Subject {
	return countersign.NewSubject(countersign.TriggerSubject, scope.EventStore, scope.Namespace, trigger)
}

func scopeOf(eventStore, namespace string) countersign.Scope {
	if namespace == "" {
		return countersign.Application(eventStore)
	}
	return countersign.Namespace{EventStore: eventStore, Name: namespace}.Scope()
}

func partitionSubject(key eventlog.ObserverKey, source string) countersign.Subject {
	ns := key.Sequence.Namespace
	return countersign.NewSubject(countersign.PartitionSubject, ns.EventStore, ns.Name, key.Sequence.Name, key.Name, source)
}

func jobItem(o occurrence.Occurrence) Item {
	i := Item{Subject: countersign.NewSubject(countersign.JobSubject, o.ID), Title: o.Trigger + " " + o.IdempotencyID, State: string(o.State), Since: o.EndedAt, Error: o.LastError}
	switch o.State {
	case occurrence.Quarantined:
		i.Actions = []Action{Retry, Cancel}
	case occurrence.Waiting, occurrence.InProgress:
		i.Actions, i.Since = []Action{Cancel}, time.Time{}
	case occurrence.Completed: // an error of an earlier attempt is history
		i.Error = ""
	}
	return i
}

func effectItem(owner string, s relay.EffectStatus) Item {
	i := Item{Subject: countersign.NewSubject(countersign.EffectSubject, owner, s.Effect.ID), Title: s.Effect.Kind, State: "pending", Since: s.RequestedAt, Error: s.Error}
	switch {
	case s.Receipt != nil:
		i.State, i.Since = string(s.Receipt.Outcome), s.ReceivedAt
	case !s.ParkedAt.IsZero():
		i.State, i.Since, i.Actions = "parked", s.ParkedAt, []Action{Retry, Skip}
	}
	return i
}

func partitionItem(key eventlog.ObserverKey, p eventlog.Partition) Item {
	i := Item{Subject: partitionSubject(key, p.Source), State: "retrying", Error: p.LastError}
	if p.Quarantined {
		i.State = "quarantined"
	} else if p.Attempts == 0 && p.LastError == "" { // a delivery takes long, events are replayed, or one was skipped
		i.State = "catching_up"
		return i
	}
	i.Actions, i.Seen = []Action{Retry, Skip}, fmt.Sprint(p.From)
	if projection.IsKey(key) {
		i.Actions = []Action{Retry} // the store refuses to skip an owner's records
	}
	return i
}
