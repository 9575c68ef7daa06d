package inspect

import (
	"context"

	"github.com/countersign/countersign"
)

// A TokenFinder is a [Reader] that finds records by a token: an id under which another system knows them. Idempotency keys are hashes,
// and evidence has no index. So each method goes through the unfinished records and then the latest finished ones, until it has a match.
type TokenFinder interface {
	// FindJobByToken returns the job with this GlobalID, or the job whose step or call has this key or this evidence. A call comes
	// after its job.
	FindJobByToken(ctx context.Context, scopes []countersign.Scope, req FindToken) ([]countersign.Subject, error)

	// FindDeliveryByToken returns the delivery or the call that has this provider key or this evidence.
	FindDeliveryByToken(ctx context.Context, req FindToken) ([]countersign.Subject, error)

	// FindEffectByToken returns the effect that is published under this id, or those that have it as their own.
	FindEffectByToken(ctx context.Context, req FindToken) ([]countersign.Subject, error)

	// FindRequestsByKey returns the HTTP requests of all callers that have this Idempotency-Key. It looks at the first limit requests, in
	// the order of their routes and callers. FindJobByToken also returns a request, if it has recorded one of the jobs.
	FindRequestsByKey(ctx context.Context, key string, limit int) ([]countersign.Subject, error)
}

// A TokenKind says what a token can be, by its form.
type TokenKind int

// The kinds of tokens.
const (
	OtherToken    TokenKind = iota // evidence, or the id of an outbox message
	GlobalID                       // of a job
	ProviderKey                    // of a step, a call or a delivery
	PublicationID                  // of an effect
)

// FindToken is the request of a [TokenFinder].
type FindToken struct {
	Token   string
	Kind    TokenKind
	Results bool // the result of a call, which is a payload, counts as its evidence

	// How many records of each state are looked at.
	Unfinished, Finished int
}
