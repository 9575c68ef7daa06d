package record

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/ops/model"
)

// The states of lists that are not those of another package.
const (
	StateAbandoned   = "abandoned"
	StateActive      = "active"
	StateDeadlocked  = "deadlocked"
	StateFailing     = "failing"
	StateHeld        = "held"
	StateParked      = "parked"
	StatePaused      = "paused"
	StatePending     = "pending"
	StateQuarantined = "quarantined"
	StateRefused     = "refused"
	StateRetrying    = "retrying"
	StateRunning     = "running"
	StateUnread      = "unread"
	StateWaiting     = "waiting"
	StateWarned      = "warned"
)

// StateErased is the state of a record after [model.Erase].
const StateErased = "erased"

// Mark returns an [model.Item].Seen for what a decision depends on.
func Mark(state, version string) string { return digest.Of("countersign/seen/v1", state, version)[:8] }

// AddNote appends a sentence to the note.
func AddNote(i *model.Item, note string) { i.Note = strings.TrimSpace(i.Note + " " + note) }

// Distinct returns the first item of each subject.
func Distinct(items []model.Item) []model.Item {
	seen := make(map[countersign.Subject]bool, len(items))
	return slices.DeleteFunc(slices.Clone(items), func(i model.Item) bool {
		isRepeated := seen[i.Subject]
		seen[i.Subject] = true
		return isRepeated
	})
}

// OwnIDs returns the ids that the application has given to a record.
func OwnIDs(i model.Item) []string {
	kind, names, err := i.Subject.Parse()
	if err != nil {
		return nil
	}
	last := names[len(names)-1]
	switch kind {
	case countersign.JobSubject:
		if _, _, isChild := jobstep.ParseChildID(i.OwnID); isChild { // the library has chosen its id
			return nil
		}
		return []string{i.OwnID}
	case countersign.EffectSubject: // the id of an effect is mostly a word that all owners use
		if reserved.IsOwner(names[0]) {
			return []string{reserved.KeyOf(names[0])}
		}
		return names[:1]
	case countersign.DeliverySubject:
		if deadletter.IsOfNewJob(last) {
			return []string{i.OwnID}
		}
		return []string{strings.TrimPrefix(last, GateOf(last)+":")}
	}
	return []string{last}
}

// IsSetting reports whether an item is a job kind or a schedule. Many records that have nothing else in common share one.
func IsSetting(i model.Item) bool {
	kind := KindOf(i.Subject)
	return kind == countersign.TriggerSubject || kind == countersign.ScheduleSubject
}

// IsSent reports whether an item is a message of relay.Send, or the owner that carries such messages.
func IsSent(i model.Item) bool {
	kind, names, err := i.Subject.Parse()
	return err == nil && (kind == countersign.OwnerSubject || kind == countersign.EffectSubject) && reserved.IsOwner(names[0])
}

// JobIDDigits is the length of a job's id.
const JobIDDigits = 64

// JobSubject returns the subject of a job. id is the store's, not the user's.
func JobSubject(id string) countersign.Subject {
	return countersign.NewSubject(countersign.JobSubject, id)
}

// IsHex reports whether a text has only the digits of a job's id.
func IsHex(text string) bool { return strings.Trim(text, "0123456789abcdef") == "" }

// OwnerSubject returns the subject of an owner.
func OwnerSubject(owner string) countersign.Subject {
	return countersign.NewSubject(countersign.OwnerSubject, owner)
}

// TriggerSubject returns the subject of a job kind in one queue.
func TriggerSubject(scope countersign.Scope, trigger string) countersign.Subject {
	return countersign.NewSubject(countersign.TriggerSubject, scope.EventStore, scope.Namespace, trigger)
}

// ScopeOf returns the queue in the first two names of a subject.
func ScopeOf(eventStore, namespace string) countersign.Scope {
	if namespace == "" {
		return countersign.Application(eventStore)
	}
	return countersign.Namespace{EventStore: eventStore, Name: namespace}.Scope()
}

// ScheduleSubject returns the subject of a schedule.
func ScheduleSubject(scope countersign.Scope, id string) countersign.Subject {
	return countersign.NewSubject(countersign.ScheduleSubject, scope.EventStore, scope.Namespace, id)
}

// PartitionSubject returns the subject of one source of an observer.
func PartitionSubject(key eventlog.ObserverKey, source string) countersign.Subject {
	ns := key.Sequence.Namespace
	return countersign.NewSubject(countersign.PartitionSubject, ns.EventStore, ns.Name, key.Sequence.Name, key.Name, source)
}

// ObserverOf returns the observer in the names of a partition's subject.
func ObserverOf(names []string) eventlog.ObserverKey {
	return eventlog.ObserverKey{Sequence: eventlog.Sequence{Namespace: countersign.Namespace{EventStore: names[0], Name: names[1]}, Name: names[2]}, Name: names[3]}
}

// DeliverySubject returns the subject of a key of the ledger.
func DeliverySubject(key string) countersign.Subject {
	return countersign.NewSubject(countersign.DeliverySubject, key)
}

// StoredKey returns the key of a message as package ack puts it into the key of a delivery.
func StoredKey(key string) string {
	if len(key) <= countersign.MaxIdentityBytes/2 {
		return key
	}
	sum := sha256.Sum256([]byte(key))
	return hex.EncodeToString(sum[:])
}

// GateOf returns the OperationScope in the key of a delivery, or "".
func GateOf(key string) string {
	scope, _, ofGate := strings.Cut(key, ":")
	if !ofGate {
		return ""
	}
	return scope
}

// JobOf returns the id of the job that a delivery with this key is about, if its gate has it from [ack.Jobs]. Otherwise it is any text.
func JobOf(key string) string {
	_, id, _ := strings.Cut(key, ":")
	return id
}

// KindOf returns "" for a subject that is malformed.
func KindOf(s countersign.Subject) string {
	kind, _, _ := s.Parse()
	return kind
}
