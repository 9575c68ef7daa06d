package ack

import "github.com/countersign/countersign"

// An EffectShape says how a message's effect and its evidence come about.
type EffectShape string

// The shapes of effects.
const (
	// LocalAtomic is a change in the database that has the ledger. Effect and evidence commit in one transaction:
	// see [Atomic].
	LocalAtomic EffectShape = "local_atomic"
	// LocalWithOutbox is such a change together with an effect that a relay publishes later.
	LocalWithOutbox EffectShape = "local_with_outbox"
	// ExternalWithKey is a call to a system that recognises repetitions by an idempotency key, or that can be asked
	// what became of a call.
	ExternalWithKey EffectShape = "external_with_key"
	// ExternalWithoutLookup is a call to a system that can do neither. After a lost response only a person can
	// say what has happened.
	ExternalWithoutLookup EffectShape = "external_without_lookup"
	// Reproducible is work that can be repeated without harm, such as making a thumbnail.
	Reproducible EffectShape = "reproducible"
)

func (s EffectShape) isExternal() bool { return s == ExternalWithKey || s == ExternalWithoutLookup }

func (s EffectShape) isLocal() bool { return s == LocalAtomic || s == LocalWithOutbox }

func (s EffectShape) check() error {
	switch s {
	case LocalAtomic, LocalWithOutbox, ExternalWithKey, ExternalWithoutLookup, Reproducible:
		return nil
	}
	return &countersign.MalformedError{Field: "effect", Reason: "is none of the shapes"}
}
