package record

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
)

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
