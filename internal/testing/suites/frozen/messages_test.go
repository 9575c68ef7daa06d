package frozen_test

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
)

var (
	message    = deadletter.Message{Handler: "orders", ID: "1"}
	byOperator = deadletter.Operator{Name: operator}
	letter     = deadletter.Letter{Origin: deadletter.Origin{Key: "orders:1", MessageID: "1", Handler: "orders", Delivery: "d"}}
	replay     = deadletter.Decision{Key: letter.Key, By: byOperator}
	delivery   = ack.AdmitDelivery{
		Key: "payments:1", Delivery: "d", Owner: "w", Fingerprints: []ack.Fingerprint{{Version: 1}},
		Terms: ack.Terms{Effect: ack.LocalAtomic, Lease: 10 * time.Minute, KeepFor: time.Hour},
	}
)

func handleMessage(ctx context.Context, db *store.Database, handle func(context.Context, store.Tx) error) error {
	m := once.Message{Handler: message.Handler, ID: message.ID, PublishedNow: true}
	return errorOf(once.Do(ctx, db, m, func(ctx context.Context, tx store.Tx) (int, error) { return 1, handle(ctx, tx) }))
}

func lettersOf(db *store.Database) deadletter.Store { return port.Of(db).Letters() }

func (s *scene) countLetters() int {
	heads, _, err := lettersOf(s.books).ListLetters(s.ctx, deadletter.Page{Limit: 10})
	return len(must(heads, err))
}

func (s *scene) countMarks() int {
	marks, _, err := lettersOf(s.books).ListMarks(s.ctx, deadletter.Page{Limit: 10})
	return len(must(marks, err))
}

func (s *scene) countFailedAttempts() (attempts int) {
	for _, failure := range must(lettersOf(s.books).FindFailures(s.ctx, deadletter.Match{ID: message.ID, Limit: 10})) {
		attempts += failure.Attempts
	}
	return attempts
}

func (s *scene) markLetter() {
	must(lettersOf(s.db).KeepLetter(s.ctx, letter))
	must(lettersOf(s.db).MarkLetters(s.ctx, replay))
}

func (s *scene) countEvidence() int {
	return len(must(s.books.FindEvidence(s.ctx, []string{"1"})))
}

// onLetters returns the work of a request about dead letters.
func onLetters(do func(context.Context, deadletter.Store) error, count func() int) work {
	return work{func(ctx context.Context, db *store.Database) error { return do(ctx, lettersOf(db)) }, count}
}

var messageOperations = []operation{
	{name: "InTx", covers: []string{"Record"}, needsServerLimit: true, isCumulative: true, prepare: func(s *scene) work {
		return work{func(ctx context.Context, db *store.Database) error {
			return db.InTx(ctx, func(ctx context.Context, tx store.Tx) error {
				if err := tx.Record(ctx, "mail", "1", 1); err != nil {
					return err
				}
				return book(ctx, tx)
			})
		}, s.startLog(ledger)}
	}},
	{name: "once.Do", covers: []string{"LockMessage", "RecordAnswer"}, needsServerLimit: true, prepare: func(s *scene) work {
		return work{func(ctx context.Context, db *store.Database) error { return handleMessage(ctx, db, book) }, s.startLog(ledger)}
	}},
	{name: "once.DoAll", covers: []string{"InsertAnswers", "LabelAnswers"}, needsServerLimit: true, prepare: func(s *scene) work {
		messages := []once.Message{{Handler: message.Handler, ID: "1"}, {Handler: message.Handler, ID: "2"}}
		handle := func(ctx context.Context, tx store.Tx, batch iter.Seq2[context.Context, int]) (err error) {
			for own, i := range batch {
				if countersign.SetDataSubject(own, "bob"); i == 0 {
					err = book(ctx, tx)
				}
			}
			return err
		}
		return work{func(ctx context.Context, db *store.Database) error {
			return cmp.Or(once.DoAll(ctx, db, messages, handle)...)
		}, s.startLog(ledger)}
	}},
	// The middleware answers a second request with a conflict while the first holds its key.
	{name: "idempotency.Handler", needsServerLimit: true, isRunner: true, prepare: func(s *scene) work {
		handle := func(_ http.ResponseWriter, r *http.Request, tx store.Tx) error { return book(r.Context(), tx) }
		o := idempotency.Options{Caller: func(*http.Request) string { return "bob" }, Logger: silent, On4xx: idempotency.RollBackRows}
		return work{func(ctx context.Context, db *store.Database) error {
			r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/orders", nil)
			r.Header.Set("Idempotency-Key", "1")
			response := httptest.NewRecorder()
			idempotency.Handler(db, handle, o).ServeHTTP(response, r)
			if response.Code != http.StatusOK {
				return fmt.Errorf("status %d", response.Code)
			}
			return nil
		}, s.startLog(ledger)}
	}},
	{name: "EraseAnswer", prepare: func(s *scene) work {
		check(handleMessage(s.ctx, s.db, func(context.Context, store.Tx) error { return nil }))
		return work{func(ctx context.Context, db *store.Database) error {
			return errorOf(engineOf(db).EraseAnswer(ctx, once.EraseAnswer{Handler: message.Handler, ID: message.ID, Operator: operator}))
		}, s.hasAct}
	}},
	{name: "AdmitDelivery", prepare: func(s *scene) work {
		return request((*store.Database).AdmitDelivery, delivery, s.countEvidence)
	}},
	{name: "RecordEvidence", prepare: func(s *scene) work {
		must(s.db.AdmitDelivery(s.ctx, delivery))
		evidence := ack.RecordEvidence{
			Key: delivery.Key, Owner: delivery.Owner, FencingVersion: 1, Steps: []ack.Step{{Event: ack.Evidenced, Value: "e"}},
		}
		return request((*store.Database).RecordEvidence, evidence, func() int {
			return oneIf(must(s.books.GetEvidence(s.ctx, delivery.Key)).Evidence == "e")
		})
	}},
	{name: "PruneEvidence", prepare: func(s *scene) work {
		malformed := delivery
		malformed.Malformed = "no body"
		s.aYearAgo(func(past *scene) { must(past.db.AdmitDelivery(past.ctx, malformed)) })
		return request((*store.Database).PruneEvidence, 0, func() int {
			return 1 - len(must(s.books.ListRefusedDeliveries(s.ctx, ack.ListRefusedDeliveries{Key: delivery.Key})).Deliveries)
		})
	}},
	{name: "KeepLetter", prepare: func(s *scene) work {
		return onLetters(func(ctx context.Context, l deadletter.Store) error { return errorOf(l.KeepLetter(ctx, letter)) }, s.countLetters)
	}},
	{name: "EraseDelivery", prepare: func(s *scene) work {
		must(lettersOf(s.db).KeepLetter(s.ctx, letter))
		return onLetters(func(ctx context.Context, l deadletter.Store) error {
			return errorOf(l.EraseDelivery(ctx, letter.Key, byOperator))
		}, func() int { return 1 - s.countLetters() })
	}},
	{name: "CountFailure", isCumulative: true, prepare: func(s *scene) work {
		return onLetters(func(ctx context.Context, l deadletter.Store) error {
			return errorOf(l.CountFailure(ctx, message, "no"))
		}, s.countFailedAttempts)
	}},
	{name: "ForgetFailure", prepare: func(s *scene) work {
		must(lettersOf(s.db).CountFailure(s.ctx, message, "no"))
		return onLetters(func(ctx context.Context, l deadletter.Store) error {
			return l.ForgetFailure(ctx, message, letter.PayloadSum)
		}, func() int { return 1 - s.countFailedAttempts() })
	}},
	{name: "DeleteFailure", prepare: func(s *scene) work {
		must(lettersOf(s.db).CountFailure(s.ctx, message, "no"))
		return onLetters(func(ctx context.Context, l deadletter.Store) error {
			return errorOf(l.DeleteFailure(ctx, message, byOperator))
		}, func() int { return 1 - s.countFailedAttempts() })
	}},
	{name: "MarkLetters", prepare: func(s *scene) work {
		must(lettersOf(s.db).KeepLetter(s.ctx, letter))
		return onLetters(func(ctx context.Context, l deadletter.Store) error { return errorOf(l.MarkLetters(ctx, replay)) }, s.countMarks)
	}},
	{name: "UnmarkLetters", prepare: func(s *scene) work {
		s.markLetter()
		return onLetters(func(ctx context.Context, l deadletter.Store) error {
			return errorOf(l.UnmarkLetters(ctx, replay))
		}, func() int { return 1 - s.countMarks() })
	}},
	{name: "TakeMark", covers: []string{"RenewMark", "EndMark"}, prepare: func(s *scene) work {
		s.markLetter()
		return onLetters(func(ctx context.Context, l deadletter.Store) error {
			review, found, err := l.TakeMark(ctx, deadletter.Taker{Handler: message.Handler, ID: "consumer"})
			if err != nil || !found {
				return err
			}
			check(l.RenewMark(ctx, review.Mark))
			return l.EndMark(ctx, review.Mark, deadletter.Result{Failure: "no"})
		}, func() int { return 1 - s.countMarks() })
	}},
	{name: "ReleaseMark", prepare: func(s *scene) work {
		s.markLetter()
		review, _, err := lettersOf(s.db).TakeMark(s.ctx, deadletter.Taker{Handler: message.Handler, ID: "consumer"})
		check(err)
		return onLetters(func(ctx context.Context, l deadletter.Store) error { return l.ReleaseMark(ctx, review.Mark) }, nil)
	}},
}
