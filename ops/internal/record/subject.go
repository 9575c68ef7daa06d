package ops

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
)

// jobIDDigits is the length of a job's id.
const jobIDDigits = 64

func jobSubject(id string) countersign.Subject {
	return countersign.NewSubject(countersign.JobSubject, id)
}

func isHex(text string) bool { return strings.Trim(text, "0123456789abcdef") == "" }

func ownerSubject(owner string) countersign.Subject {
	return countersign.NewSubject(countersign.OwnerSubject, owner)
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

func scheduleSubject(scope countersign.Scope, id string) countersign.Subject {
	return countersign.NewSubject(countersign.ScheduleSubject, scope.EventStore, scope.Namespace, id)
}

func partitionSubject(key eventlog.ObserverKey, source string) countersign.Subject {
	ns := key.Sequence.Namespace
	return countersign.NewSubject(countersign.PartitionSubject, ns.EventStore, ns.Name, key.Sequence.Name, key.Name, source)
}

// observerOf returns the observer in the names of a partition's subject.
func observerOf(names []string) eventlog.ObserverKey {
	return eventlog.ObserverKey{Sequence: eventlog.Sequence{Namespace: countersign.Namespace{EventStore: names[0], Name: names[1]}, Name: names[2]}, Name: names[3]}
}

func deliverySubject(key string) countersign.Subject {
	return countersign.NewSubject(countersign.DeliverySubject, key)
}

// storedKey returns the key of a message as package ack puts it into the key of a delivery.
func storedKey(key string) string {
	if len(key) <= countersign.MaxIdentityBytes/2 {
		return key
	}
	sum := sha256.Sum256([]byte(key))
	return hex.EncodeToString(sum[:])
}

// gateOf returns the OperationScope in the key of a delivery, or "".
func gateOf(key string) string {
	scope, _, ofGate := strings.Cut(key, ":")
	if !ofGate {
		return ""
	}
	return scope
}

// jobOf returns the id of the job that a delivery with this key is about, if its gate has it from [ack.Jobs]. Otherwise it is any text.
func jobOf(key string) string {
	_, id, _ := strings.Cut(key, ":")
	return id
}

func kindOf(s countersign.Subject) string {
	kind, _, _ := s.Parse()
	return kind
}
