package once

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/internal/untyped"
)

// A Message is what a handler is asked to handle.
type Message struct {
	// Handler names the handler, as in "reserve-stock". It is part of the identity, so
	// several handlers can each handle the same message once. Do not rename it: all old
	// messages would be new to the new name.
	Handler string

	// ID is the same on every delivery of the message: the broker's message id, or the
	// Idempotency-Key of an HTTP client, after you have checked that there is one. If
	// several senders choose ids, put the sender in front, as in customer+"/"+key.
	// Otherwise one of them gets the other's answer.
	ID string

	// Body is what the handler reads. The same ID with another body is an
	// [*IDConflictError], never the answer to another question. Bodies are compared byte
	// by byte. Only the SHA-256 is stored.
	Body []byte

	// PublishedAt is when the message was published, as the broker says: the same on every
	// delivery. Set it if old answers are to be deleted: see package
	// [github.com/countersign/countersign/retention]. The answers to messages without it are
	// kept for ever, except with PublishedNow. If a message is sent again, its answer is as old
	// as the latest publication.
	PublishedAt time.Time

	// PublishedNow is for messages that have no such time, like HTTP requests. Each delivery counts as published when it comes. So old
	// answers can be deleted, and a delivery that comes after that is handled like a new message. Repetitions don't prolong the
	// life of the answer.
	PublishedNow bool
}

func (m Message) key() Key {
	return Key{PublishedNow: m.PublishedNow, Handler: m.Handler, ID: m.ID, BodySum: sha256.Sum256(m.Body), PublishedAt: m.PublishedAt.UTC().Truncate(time.Microsecond)}
}

// Do handles a message once. If the message has no answer yet, Do runs handle in a
// transaction, and commits what handle wrote together with the answer. If it has one,
// handle does not run, and Do returns that answer. So every delivery gets the same
// value.
//
// handle writes its rows with tx: tx.SQL on SQLite, tx.PGX on Postgres, or with the ctx
// that it is given on MongoDB. It can run again, for example after a deadlock or a lost
// connection, but only one run is committed: reset your variables in each run. The answer
// is stored as JSON, of at most [MaxAnswerBytes]; the first delivery gets the decoded JSON
// too. So a number in a value of type any is a float64, or a [json.Number] if it is an
// integer whose digits a float64 would change.
//
// The error says what to do with the message:
//
//   - nil: handled now or before. Acknowledge it.
//   - [*RefusedError]: refused for good by the handler, with [Refuse]. Acknowledge it.
//   - [*IDConflictError]: the id was used with another body. Dead-letter it.
//   - It matches [countersign.ErrMalformed]: the id can't be stored. Dead-letter it.
//   - [*countersign.RetentionGapError]: the message is so old that its answer may have been deleted. Dead-letter it.
//   - [*UsageError]: Do was called wrongly. Mend that, and have the message delivered again.
//   - [*HandlerError]: the handler failed, or its answer can't be stored. What it wrote is
//     rolled back. Have the message delivered again, and let the broker limit how often.
//   - [*UnreadableAnswerError]: handled before, but the stored answer does not fit the
//     type Answer any more, or was erased ([ErrErased]). Acknowledge it.
//   - Anything else comes from the database. Have the message delivered again. If it is
//     unknown whether the transaction was committed, Do handles the message again, up to
//     six times. After that the error matches [countersign.ErrUnknownOutcome], and the
//     next delivery finds out.
//
// [AckSafe] and [IsDeadLetter] sort them for you.
func Do[Answer any, T Tx](ctx context.Context, db Database[T], m Message, handle func(ctx context.Context, tx T) (Answer, error)) (answer Answer, err error) {
	var h handler
	if handle != nil {
		h = func(ctx context.Context, tx Tx) (any, error) {
			answer, err := handle(ctx, tx.(T))
			return &answer, err
		}
	}
	err = do(ctx, untyped.Widen[Tx, T](db), db, m, h, &answer)
	return answer, err
}

// A handler is a user's function that returns a pointer to its answer.
type handler func(ctx context.Context, tx Tx) (answer any, err error)

// repeats is how often a message of unknown outcome is handled again.
const repeats = 6

// do does the work of [Do], which is compiled again for each type of answer: see package [untyped]. store is the user's database, from
// which db was made. answer points to a zero value, which stays zero after an error.
func do(ctx context.Context, db Database[Tx], store any, m Message, handle handler, answer any) (err error) {
	if err := checkUsage(m.Handler, ctx != nil, db != nil, handle != nil); err != nil {
		return err
	}
	key := m.key()
	if err := cmp.Or(key.Check(), port.CheckTelemetry(store)); err != nil {
		return err
	}
	ctx = countersign.WithCause(ctx, countersign.NewSubject(countersign.MessageSubject, m.Handler, m.ID))
	ctx, end := telemetry.Begin(ctx, telemetry.Of(store), countersign.Operation{Name: countersign.HandleMessage, Kind: m.Handler, ID: m.ID})
	handled := false
	err = telemetry.ErrNotReturned // after a panic
	defer func() { end(!handled, err) }()
	record, err := repeat.WhileUnknown(ctx, repeats, func() (*Record, error) {
		return handleOnce(ctx, db, key, func(ctx context.Context, tx Tx) ([]byte, error) {
			handled = true
			answer, err := handle(ctx, tx)
			if err != nil {
				return nil, &handlerFailed{err}
			}
			text, err := encode(answer)
			if err != nil {
				return nil, &handlerFailed{err}
			}
			return text, nil
		})
	})
	switch {
	case err != nil:
		return err
	case record.BodySum != key.BodySum:
		return &IDConflictError{Handler: m.Handler, ID: m.ID}
	case record.Refused:
		return &RefusedError{Handler: m.Handler, ID: m.ID, Reason: string(record.Answer)}
	case len(record.Answer) == 0:
		return &UnreadableAnswerError{Handler: m.Handler, ID: m.ID, Err: ErrErased}
	}
	if err := jsonvalue.Unmarshal(record.Answer, answer); err != nil {
		untyped.Clear(answer)
		return &UnreadableAnswerError{Handler: m.Handler, ID: m.ID, Answer: record.Answer, Err: err}
	}
	return nil
}

func checkUsage(handler string, context, database, function bool) error {
	var reason string
	switch err := countersign.CheckIdentity("handler's name", handler); {
	case !context:
		reason = "the context is nil"
	case !database:
		reason = "the database is nil"
	case !function:
		reason = "the handler function is nil"
	case err != nil:
		reason = err.Error()
	default:
		return nil
	}
	return &UsageError{Reason: reason}
}

// handleOnce returns the record that the message has in the end.
func handleOnce(ctx context.Context, db Database[Tx], key Key, handle func(ctx context.Context, tx Tx) ([]byte, error)) (*Record, error) {
	var label datasubject.Label // as the last run has left it
	record, err := recordOnce(ctx, db, key, func(ctx context.Context, tx Tx) (Record, error) {
		answer, err := handle(ctx, tx)
		label = datasubject.Of(ctx)
		return Record{Key: key, Answer: answer}, err
	})
	failed, ok := errors.AsType[*handlerFailed](err)
	if !ok && errors.Is(err, countersign.ErrMalformed) { // the message was checked before
		return nil, &UsageError{Reason: err.Error()}
	}
	if !ok {
		return record, err
	}
	if _, final := errors.AsType[*refusal](failed.err); !final {
		return nil, &HandlerError{Handler: key.Handler, ID: key.ID, Err: failed.err}
	}
	// What the handler wrote is rolled back. The refusal needs a transaction of its
	// own; another delivery may have been answered in between, and then that counts.
	return recordOnce(datasubject.With(ctx, label), db, key, func(context.Context, Tx) (Record, error) {
		return Record{Key: key, Refused: true, Answer: reasonOf(failed.err)}, nil
	})
}

// handlerFailed marks an error as the handler's on its way through the database.
type handlerFailed struct{ err error }

func (e *handlerFailed) Error() string { return e.err.Error() }

func (e *handlerFailed) Unwrap() error { return e.err }

// recordOnce returns the message's record. If there is none, newRecord makes it in
// the same transaction.
func recordOnce(ctx context.Context, db Database[Tx], key Key, newRecord func(ctx context.Context, tx Tx) (Record, error)) (*Record, error) {
	var record *Record
	err := db.InTx(runner.ForHandler(ctx), func(ctx context.Context, tx Tx) error {
		var err error
		if record, err = tx.LockMessage(ctx, key); record != nil || err != nil {
			return err
		}
		ctx = datasubject.ForHandler(ctx)
		made, err := newRecord(ctx, tx)
		if err != nil {
			return err
		}
		record = &made
		return tx.RecordAnswer(ctx, made)
	})
	if err != nil {
		return nil, err
	}
	return record, nil
}

// encode returns the answer behind a pointer as JSON, if it can be stored and read back.
func encode(answer any) ([]byte, error) {
	text, err := json.Marshal(answer)
	if err == nil {
		err = jsonvalue.Unmarshal(text, untyped.New(untyped.TypeOf(answer)))
	}
	if err != nil {
		return nil, &countersign.MalformedError{Field: "answer", Reason: fmt.Sprintf("can't be stored as JSON and read back: %v", err)}
	}
	return text, Record{Answer: text}.checkAnswer()
}
