package idempotency

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/internal/messagelock"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/once"
)

// answers is the database as [once.Do] sees it for one request. It adds what Do lacks: a second hash
// that can match, a refusal with a whole response, and the other ids that lead to a response.
type answers[T once.Tx] struct {
	*service[T]
	route      string   // the name under which the response is stored
	url        *urlIDs  // nil if the request has no key
	hasURLLink bool     // the current transaction has found the link that it would store
	shape      shape    // of the route
	mount      string   // see [mountOf]
	firstNames []string // of the shape
	content    string   // see [response.Content]
	// responseTo returns the response to store in place of a refusal, or nil.
	responseTo func(reason string) *response
	// isLastRun is [exchange.isLastRun], or nil.
	isLastRun func() bool
	// answer is the encoded response of the last run. It replaces the nil that the run returns to Do, which would
	// decode an answer twice.
	answer []byte
	// refusal is the response that the last transaction has stored in place of a refusal, or nil.
	refusal *response
	endings handlertx.Endings // of the current transaction
}

// Telemetry returns that of the store.
func (a *answers[T]) Telemetry() countersign.Telemetry { return telemetry.Of(a.db) }

// InTx implements [once.Database].
func (a *answers[T]) InTx(ctx context.Context, body func(context.Context, answerTx[T]) error) error {
	if a.db == nil {
		return &once.UsageError{Reason: "the database is nil"}
	}
	if err := a.loadFirstNames(ctx); err != nil {
		return err
	}
	ctx = handlertx.WithCaller(ctx, func(c *handlertx.Caller) {
		c.Endings = &a.endings
		c.IsLastRun = a.isLastRun
	})
	return a.db.InTx(ctx, func(ctx context.Context, tx T) error {
		a.refusal = nil
		a.endings.Forget()
		ctx = handlertx.WithCaller(ctx, func(c *handlertx.Caller) { // other transactions of the handler are its own business
			c.Endings = nil
			c.IsLastRun = nil
		})
		return body(ctx, answerTx[T]{answers: a, tx: tx})
	})
}

type answerTx[T once.Tx] struct {
	answers *answers[T]
	tx      T
}

// LockMessage implements [once.Tx]. A record with the request's content gets the request's BodySum.
func (t answerTx[T]) LockMessage(ctx context.Context, key once.Key) (*once.Record, error) {
	record, err := t.answers.lockResponse(ctx, t.tx, key)
	if err != nil || record == nil || record.BodySum == key.BodySum || !t.answers.matches(*record) {
		return record, err
	}
	matched := *record
	matched.BodySum = key.BodySum
	return &matched, nil
}

func (a *answers[T]) matches(record once.Record) bool {
	if a.content == "" || record.Refused {
		return false
	}
	if len(record.Answer) == 0 { // erased with its hash; "key-reused" would ask the client for a new key
		return true
	}
	return a.hasContent(record)
}

// hasContent reports whether a record is a response to the request's URL and content.
func (a *answers[T]) hasContent(record once.Record) bool {
	if a.content == "" || record.Refused {
		return false
	}
	var stored response
	return json.Unmarshal(record.Answer, &stored) == nil && stored.Content == a.content
}

// RecordAnswer implements [once.Tx].
func (t answerTx[T]) RecordAnswer(ctx context.Context, record once.Record) error {
	if record.Refused {
		t.answers.refusal = t.answers.responseTo(string(record.Answer))
	} else {
		record.Answer = t.answers.answer
	}
	if t.answers.refusal != nil {
		record = once.Record{Key: record.Key, Answer: t.answers.refusal.encode(t.answers.content)}
	}
	return t.answers.recordResponse(ctx, t.tx, record)
}

// records are those of the ids that a request has locked. An id without a record is missing.
type records map[messageID]*once.Record

// lockResponse locks all ids that lead to the request's response, and returns that or nil. key has the id of the
// request's route.
func (a *answers[T]) lockResponse(ctx context.Context, tx once.Tx, key once.Key) (*once.Record, error) {
	a.hasURLLink = false
	found, err := lockAll(ctx, tx, messagelock.Request{Keys: a.keysToLock(key), Own: key})
	if err != nil {
		return nil, err
	}
	if record := a.findUnderAllNames(key, found); record != nil {
		return follow(ctx, tx, key, record)
	}
	if a.isMounted() && found[a.mountID(key)] != nil {
		return followMount(ctx, tx, key, found[a.mountID(key)])
	}
	return a.findByURL(ctx, tx, key, found)
}

// recordResponse stores a response, and what leads to it from the other ids that [answers.lockResponse] has locked.
func (a *answers[T]) recordResponse(ctx context.Context, tx once.Tx, record once.Record) error {
	err := tx.RecordAnswer(ctx, record)
	switch {
	case err != nil:
	case a.isMounted():
		err = recordPointer(ctx, tx, a.mountID(record.Key).in(record.Key), record.Handler)
	case a.head() != record.Handler:
		err = recordLink(ctx, tx, messageID{a.head(), record.ID}, record.Key)
	}
	if err != nil {
		return err
	}
	return a.linkFromURL(ctx, tx, record.Key)
}

// keysToLock returns key under each id of the request, in ascending order, so that requests can't deadlock.
func (a *answers[T]) keysToLock(key once.Key) []once.Key {
	keys := append(make([]once.Key, 0, len(a.firstNames)+4), key)
	for _, name := range a.firstNames {
		keys = append(keys, messageID{name, key.ID}.in(key))
	}
	if a.isMounted() {
		keys = append(keys, a.mountID(key).in(key))
	}
	if a.url != nil {
		keys = append(keys, a.url.plain.in(key), a.url.hashed.in(key))
	}
	slices.SortFunc(keys, func(a, b once.Key) int {
		return cmp.Or(cmp.Compare(a.Handler, b.Handler), cmp.Compare(a.ID, b.ID))
	})
	return slices.Compact(keys)
}

// lockAll takes one round trip on a backend. A user's wrapper of the transaction sees a LockMessage for each key.
func lockAll(ctx context.Context, tx once.Tx, req messagelock.Request) (records, error) {
	found := records{}
	if p, ok := port.OfBackend(tx).(messagelock.Port); ok {
		all, err := p.LockMessages(ctx, req)
		for i := range all {
			found[idOf(all[i].Key)] = &all[i]
		}
		return found, err
	}
	for _, key := range req.Keys {
		record, err := tx.LockMessage(ctx, key)
		if err != nil {
			return nil, err
		}
		if record != nil {
			found[idOf(key)] = record
		}
	}
	return found, nil
}
