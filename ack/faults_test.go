package ack_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// soon runs a gate for a moment of virtual time. Call it inside [synctest.Test].
func soon(t *testing.T, l ack.Ledger, c ack.Contract, b *broker, d time.Duration, handle ack.Handler) {
	t.Helper()
	g, err := ack.NewGate(l, c, ack.Options{})
	require.NoError(t, err)
	ctx, stop := context.WithTimeout(t.Context(), d)
	defer stop()
	_ = g.Run(ctx, b, handle)
}

func orders() ack.Contract {
	c := payments()
	c.Effect, c.Retry = ack.LocalAtomic, ack.RetryPolicy{AttemptLimit: 3}
	c.Retention.ProviderWindow = 0
	return c
}

// A call that did not reach the provider says nothing about the one before.
func TestUnreachedCallSaysNothingAboutTheOneBefore(t *testing.T) {
	db, b := memory.New(), newBroker(message("a", ""))
	charged, calls := map[string]bool{}, 0
	run(t, db, payments(), b, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
		switch calls++; calls {
		case 1:
			charged[a.ProviderKey] = true
			return ack.Evidence{}, errors.New("timeout")
		case 2:
			return ack.Evidence{}, ack.NotReached(errors.New("connection refused"))
		}
		charged[a.ProviderKey] = true
		return ack.Evidence{ID: a.ProviderKey}, nil
	})
	assert.Len(t, charged, 1, "the customer is charged once")
	assert.Equal(t, []string{"nack", "nack", "ack"}, b.told["a"])
}

// During a roll-out, an older worker does not reject what only a newer one can compare.
func TestOlderWorkerLeavesNewMessages(t *testing.T) {
	db := memory.New()
	old, next := payments(), payments()
	whole := func(m ack.Message) ([]string, error) { return []string{string(m.Payload)}, nil }
	next.Version, next.Fingerprints = 2, map[uint32]func(ack.Message) ([]string, error){1: whole, 2: whole}
	b := newBroker(message("a", "x"))
	b.once = true
	run(t, db, next, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{}, ack.NotDone(errors.New("busy"))
	})
	run(t, db, old, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{ID: "e"}, nil })
	assert.Equal(t, []string{"nack", "nack"}, b.told["a"], "the new worker can still handle it")
}

// A handler can call its transaction again. Only one run commits.
func TestAtomicCommitsOnce(t *testing.T) {
	for _, count := range []int{1, 2} {
		db := memory.New()
		m := message("a", "")
		m.ReceiveCount = count
		b := newBroker(m)
		runs := 0
		atomically := ack.Atomic(db, func(ctx context.Context, tx *memory.Tx, _ *ack.Attempt) (ack.Evidence, error) {
			runs++
			_, err := tx.AdmitDelivery(ctx, ack.AdmitDelivery{Key: "effect " + string(rune('0'+runs)), Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.LocalAtomic, Lease: 1}})
			return ack.Evidence{ID: "e"}, err
		})
		run(t, db, orders(), b, func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
			_, _ = atomically(ctx, a) // its answer was lost, so the handler tries again
			return atomically(ctx, a)
		})
		page, err := db.ListEvidence(t.Context(), ack.ListEvidence{})
		require.NoError(t, err)
		assert.Len(t, page.Records, 2, "receive count %d: one effect and the message", count)
		assert.Equal(t, []string{"ack"}, b.told["a"])
	}
}

// A gate looks up only effects of its own contract.
func TestReconcileKeepsToItsScope(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		c := payments()
		c.Retry.RepeatLost = false
		c.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{}, errors.New("down") }
		b := newBroker(message("a", ""))
		b.once = true
		charged := 0
		charge := func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			charged++
			if charged == 1 {
				return ack.Evidence{}, errors.New("timeout")
			}
			return ack.Evidence{ID: "e"}, nil
		}
		run(t, db, c, b, charge)
		other := c
		other.OperationScope, other.EvidenceSource = "shop", "parcels"
		other.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{Absent: true}, nil }
		g, err := ack.NewGate(db, other, ack.Options{})
		require.NoError(t, err)
		_, err = g.Reconcile(t.Context())
		require.NoError(t, err)
		b.once = false
		soon(t, db, c, b, 100*time.Millisecond, charge)
		assert.Equal(t, 1, charged)
	})
}

func TestDeniedOutboxIsHandledAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, b := memory.New(), newBroker(message("a", ""))
		c := orders()
		c.Effect, c.HandoffIsComplete, c.AcknowledgeOnHandoff = ack.LocalWithOutbox, true, true
		calls := 0
		soon(t, db, c, b, 200*time.Millisecond, ack.Atomic(db, func(_ context.Context, _ *memory.Tx, _ *ack.Attempt) (ack.Evidence, error) {
			if calls++; calls == 1 {
				return ack.Evidence{}, ack.NotDone(errors.New("busy"))
			}
			return ack.Evidence{Handoff: "mail"}, nil
		}))
		r, _ := db.GetEvidence(t.Context(), "shop/payments:a")
		assert.Equal(t, 2, calls, "%d deliveries, %s", r.Deliveries, r.State)
		assert.Equal(t, []string{"nack", "ack"}, b.told["a"])
	})
}

// A message that comes again under a new contract, with nothing open, is handled by its terms.
func TestEffectBecomesExternal(t *testing.T) {
	db, b := memory.New(), newBroker(message("a", ""))
	b.once = true
	run(t, db, orders(), b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{}, ack.NotDone(errors.New("busy"))
	})
	b.once = false
	c := payments()
	c.Version = 2
	var keys []string
	run(t, db, c, b, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
		if keys = append(keys, a.ProviderKey); len(keys) == 1 {
			return ack.Evidence{}, errors.New("timeout") // but it was charged
		}
		return ack.Evidence{ID: "e"}, nil
	})
	assert.NotContains(t, keys, "", "%q", keys)
	assert.Len(t, keys, 2)
	assert.Equal(t, []string{"nack", "nack", "ack"}, b.told["a"])
}

func TestEffectBecomesOneWithoutLookup(t *testing.T) {
	medium, clock := memory.NewMedium(), &tomorrow{time.Now()}
	db, b := memory.OpenWith(medium, &memory.Options{Clock: clock}), newBroker(message("a", ""))
	b.once = true
	run(t, db, orders(), b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{}, ack.NotDone(errors.New("busy"))
	})
	c := payments()
	c.Version, c.Effect, c.Reviewer, c.Retry.RepeatLost = 2, ack.ExternalWithoutLookup, "ann", false
	charged := 0
	run(t, db, c, b, func(_ context.Context, _ *ack.Attempt) (ack.Evidence, error) {
		charged++
		_ = db.Close() // the process dies after the call
		return ack.Evidence{ID: "e"}, nil
	})
	clock.now = clock.now.Add(time.Minute)
	db = memory.OpenWith(medium, &memory.Options{Clock: clock})
	again := message("a", "")
	again.ReceiveCount = 3
	b = newBroker(again)
	b.once = true
	run(t, db, c, b, func(_ context.Context, _ *ack.Attempt) (ack.Evidence, error) {
		charged++
		return ack.Evidence{ID: "e"}, nil
	})
	assert.Equal(t, 1, charged)
	assert.Equal(t, []string{"nack"}, b.told["a"])
}

func TestEffectGetsAnOutbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, b := memory.New(), newBroker(message("a", ""))
		b.once = true
		run(t, db, orders(), b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{}, ack.NotDone(errors.New("busy"))
		})
		b.once = false
		c := orders()
		c.Version, c.Effect, c.HandoffIsComplete, c.AcknowledgeOnHandoff = 2, ack.LocalWithOutbox, true, true
		soon(t, db, c, b, 200*time.Millisecond, ack.Atomic(db, func(_ context.Context, _ *memory.Tx, _ *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{Handoff: "mail"}, nil
		}))
		assert.Contains(t, b.told["a"], "ack", "%d times", len(b.told["a"]))
	})
}

type broken struct {
	*memory.Store
	down atomic.Bool
}

func (l *broken) RecordEvidence(ctx context.Context, r ack.RecordEvidence) (ack.Recorded, error) {
	if l.down.Load() {
		return ack.Recorded{}, &store.BusyError{}
	}
	return l.Store.RecordEvidence(ctx, r)
}

// Without its ledger, a gate does not wait for ever.
func TestStopsWithoutTheLedger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, b := &broken{Store: memory.New()}, newBroker(message("a", ""))
		db.down.Store(true)
		c := payments()
		c.Lease.Length = 6 * time.Hour
		g, err := ack.NewGate(db, c, ack.Options{})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		began := time.Now()
		_ = g.Run(ctx, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) { stop(); return ack.Evidence{ID: "e"}, nil })
		assert.Less(t, time.Since(began), 2*time.Minute)
		assert.NotContains(t, b.told["a"], "ack", "its evidence is not stored")
	})
}

func TestRenewalBesideTheHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, b := memory.New(), newBroker(message("a", ""))
		c := payments()
		c.Lease = ack.LeasePolicy{Length: 150 * time.Millisecond, Extend: true, Cap: 5 * time.Second}
		run(t, db, c, b, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			a.Progress()
			time.Sleep(80 * time.Millisecond)
			return ack.Evidence{ID: "e"}, nil
		})
		assert.Equal(t, []string{"ack"}, b.told["a"])
		assert.EqualValues(t, 1, recordOfA(t, db).Renewals)
	})
}

// What a handler or a broker says in an error is not logged.
func TestNoErrorTextInTheLog(t *testing.T) {
	const secret = "s3cr3t"
	log := &bytes.Buffer{}
	logger := slog.New(slog.NewTextHandler(log, nil))
	b := newBroker(message("a", ""))
	b.once = true
	_ = ack.Once(t.Context(), b, memory.New(), "h", func(context.Context, *memory.Tx, ack.Message) (int, error) {
		return 0, errors.New(secret)
	}, ack.Options{Logger: logger})
	assert.NotContains(t, log.String(), secret)
	log.Reset()
	g, err := ack.NewGate(memory.New(), payments(), ack.Options{Logger: logger})
	require.NoError(t, err)
	b = newBroker(message("a", ""))
	b.once = true
	_ = g.Run(t.Context(), &secretive{b}, func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{ID: "e"}, nil })
	assert.NotContains(t, log.String(), secret)
}

type secretive struct{ *broker }

func (s *secretive) Receive(ctx context.Context) (ack.Delivery, error) {
	d, err := s.broker.Receive(ctx)
	if err != nil {
		return nil, err
	}
	return secretDelivery{d}, nil
}

type secretDelivery struct{ ack.Delivery }

func (secretDelivery) Ack(context.Context) (bool, error) {
	return false, errors.New("POST https://broker/?token=s3cr3t: refused")
}

func TestResolveDecidesOnWhatWasSeen(t *testing.T) {
	db := memory.New()
	c := payments()
	c.Retry.RepeatLost, c.Effect, c.Reviewer = false, ack.ExternalWithoutLookup, "ann"
	b := newBroker(message("a", ""))
	b.once = true
	charged := 0
	lost := func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		charged++
		return ack.Evidence{}, errors.New("timeout")
	}
	run(t, db, c, b, lost)
	// ann and bob both look at attempt 1, which was lost on its way. ann is faster, and the message is handled again.
	seen, err := db.GetEvidence(t.Context(), "shop/payments:a")
	require.NoError(t, err)
	absent := ack.Resolution{Record: seen, Reason: "not in the provider's list", Absent: true}
	absent.Operator = "ann"
	_, err = ack.Resolve(t.Context(), db, absent)
	require.NoError(t, err)
	run(t, db, c, b, lost) // attempt 2 has charged the customer
	absent.Operator = "bob"
	_, err = ack.Resolve(t.Context(), db, absent)
	assert.ErrorIs(t, err, countersign.ErrRefused, "bob has not seen attempt 2")
}

// A decision whose answer was lost is repeated after another attempt has been lost, too.
func TestRepeatedDecisionIsRefused(t *testing.T) {
	db := memory.New()
	admit := func(id string) {
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Request: id, Key: "k", Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: time.Minute}, Owner: id, Attempt: id})
		require.NoError(t, err)
	}
	lose := func(id string, version uint64) {
		_, err := db.RecordEvidence(t.Context(), ack.RecordEvidence{Request: "lost " + id, Key: "k", Owner: id, FencingVersion: version, Steps: []ack.Step{{Event: ack.ResponseLost}, {Event: ack.GiveBack}}})
		require.NoError(t, err)
	}
	admit("1")
	lose("1", 1)
	resolve := ack.RecordEvidence{Request: "resolve", Key: "k", FencingVersion: 1, Owner: "ann", Steps: []ack.Step{{Event: ack.Reserve}, {Event: ack.Absent}, {Event: ack.GiveBack}}}
	_, err := db.RecordEvidence(t.Context(), resolve) // its answer is lost
	require.NoError(t, err)
	admit("2")
	lose("2", 3)
	_, _ = db.RecordEvidence(t.Context(), resolve) // repeated, as UnknownOutcomeError says
	r, _ := db.GetEvidence(t.Context(), "k")
	assert.Equal(t, ack.EffectIndeterminate, r.State, "nobody knows about attempt 2")
}

func TestPublishedInTheFarFuture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := message("a", "")
		m.PublishedAt = time.UnixMilli(time.Now().UnixMicro()) // a producer's mistake
		db, b := memory.New(), newBroker(m)
		soon(t, db, payments(), b, 200*time.Millisecond, func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{ID: "e"}, nil })
		assert.Less(t, len(b.told["a"]), 3)
		refused, _ := db.ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{})
		t.Log(len(refused.Deliveries), len(b.told["a"]))
	})
}

func TestReasonOfALookupIsRedacted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, b := memory.New(), newBroker(message("a", ""))
		c := orders()
		c.Effect = ack.LocalWithOutbox
		c.Redact = func(string) string { return "redacted" }
		c.Lookup = func(context.Context, ack.Record) (ack.Finding, error) {
			return ack.Finding{Absent: true, Reason: "card 4111111111111111 refused"}, nil
		}
		soon(t, db, c, b, 50*time.Millisecond, ack.Atomic(db, func(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{Handoff: "mail"}, nil
		}))
		r, _ := db.GetEvidence(t.Context(), "shop/payments:a")
		assert.NotContains(t, r.Reason, "4111111111111111")
	})
}

// The effect is confirmed, and only the local commit is missing.
func TestLocalCommitIsMadeUpLater(t *testing.T) {
	db := memory.New()
	c := orders()
	fail := true
	c.CommitLocally = func(context.Context, ack.Record) (string, error) {
		if fail {
			return "", errors.New("no")
		}
		return "row", nil
	}
	done := false
	handle := ack.Atomic(db, func(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
		if done {
			return ack.Evidence{}, errors.New("unique constraint: the order exists")
		}
		done = true
		return ack.Evidence{ID: "e"}, nil
	})
	b := newBroker(message("a", ""))
	b.once = true
	run(t, db, c, b, handle)
	fail = false
	b = newBroker(message("a", "")) // the sender sends it again
	b.once = true
	run(t, db, c, b, handle)
	assert.Equal(t, []string{"ack"}, b.told["a"])
}

// A message whose fingerprint can't be made is malformed. No delivery would change that.
func TestFingerprintPanics(t *testing.T) {
	c := payments()
	c.Fingerprints = map[uint32]func(ack.Message) ([]string, error){1: func(m ack.Message) ([]string, error) { return []string{string(m.Payload)[:8]}, nil }}
	b := newBroker(message("a", "short"), message("b", "long enough"))
	b.once = true
	run(t, memory.New(), c, b, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
		assert.Equal(t, "b", a.Key, "the handler has got a message without a fingerprint")
		return ack.Evidence{ID: "e"}, nil
	})
	assert.Equal(t, map[string][]string{"a": {"reject"}, "b": {"ack"}}, b.told)
}

type apiError struct{ code int }

func (e *apiError) Error() string        { return "x" }
func (e *apiError) Is(target error) bool { return e.code == 7 && target == context.Canceled }

// A nil pointer is an error, and this one panics when it is compared. The evidence beside it proves nothing.
func TestNilErrorWithAType(t *testing.T) {
	db, b := memory.New(), newBroker(message("a", ""))
	b.once = true
	run(t, db, payments(), b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		var err *apiError
		return ack.Evidence{ID: "e"}, err
	})
	assert.Equal(t, []string{"nack"}, b.told["a"])
	r, err := db.GetEvidence(t.Context(), "shop/payments:a")
	require.NoError(t, err)
	assert.Empty(t, r.Evidence)
	assert.True(t, r.Unanswered, "the customer may have been charged")
}

// The handler returns the evidence of another message, which it has kept.
func TestEvidenceOfAnotherMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		m, n := message("a", ""), message("b", "")
		n.ReceiveCount = 2
		b := newBroker(m, n)
		atomically := ack.Atomic(db, func(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{ID: "e"}, nil
		})
		g, err := ack.NewGate(db, orders(), ack.Options{StopTimeout: time.Millisecond, Concurrency: 1})
		require.NoError(t, err)
		const endless = 1000
		calls := 0
		var kept ack.Evidence
		ctx, stop := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer stop()
		_ = g.Run(ctx, b, func(ctx context.Context, a *ack.Attempt) (e ack.Evidence, err error) {
			if a.Key == "a" {
				kept, err = atomically(ctx, a)
				return kept, err
			}
			calls++
			if calls >= endless {
				return e, errors.New("the test ends")
			}
			return kept, nil
		})
		assert.Equal(t, orders().Retry.AttemptLimit, calls)
		assert.NotContains(t, b.told["b"], "ack")
	})
}

func TestGivenUpWithoutAWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, b := memory.New(), newBroker(message("a", ""))
		b.once = true
		c := payments()
		c.DeadLetter = func(context.Context, ack.Message, string) (string, error) { return "letter", nil }
		run(t, db, c, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{}, ack.NotDone(errors.New("busy"))
		})
		r, err := db.GetEvidence(t.Context(), "shop/payments:a")
		require.NoError(t, err)
		_, err = db.RecordEvidence(t.Context(), ack.RecordEvidence{Key: r.Key, FencingVersion: r.FencingVersion, Steps: []ack.Step{{Event: ack.GiveUp, Value: "policy"}}})
		require.NoError(t, err)
		b.once = false
		soon(t, db, c, b, 100*time.Millisecond, nil2)
		assert.Less(t, len(b.told["a"]), 4)
	})
}

func nil2(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{}, nil }

// The same text can be a scope with a key in two ways.
func TestScopesShareNoKeys(t *testing.T) {
	db, done := memory.New(), map[string]bool{}
	do := func(what string) ack.Handler {
		return func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			done[what] = true
			return ack.Evidence{ID: what}, nil
		}
	}
	run(t, db, payments(), newBroker(message("42", "{}")), do("payment"))
	c := payments()
	c.OperationScope = "shop"
	b := newBroker(message("payments/42", "{}"))
	run(t, db, c, b, do("other"))
	assert.True(t, done["other"], "%v", b.told)
}

// A repeated call must end before the provider forgets its key.
func TestWindowEndsDuringTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const left = time.Second
		clock := &tomorrow{time.Now()}
		db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})
		b, calls := newBroker(message("a", "")), 0
		run(t, db, payments(), b, func(ctx context.Context, _ *ack.Attempt) (ack.Evidence, error) {
			if calls++; calls == 1 {
				clock.now = clock.now.Add(day - left)
				return ack.Evidence{}, errors.New("timeout")
			}
			deadline, _ := ctx.Deadline()
			assert.LessOrEqual(t, time.Until(deadline), left)
			return ack.Evidence{ID: "e"}, nil
		})
		assert.Equal(t, 2, calls)
		assert.Equal(t, []string{"nack", "ack"}, b.told["a"])
	})
}

// A message whose handler is always too slow, or dies, comes for ever.
func TestSlowOutboxHasALimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, b := memory.New(), newBroker(message("a", ""))
		c := orders()
		c.Effect, c.HandoffIsComplete, c.AcknowledgeOnHandoff, c.Lease.Length = ack.LocalWithOutbox, true, true, 8*time.Millisecond
		calls := 0
		soon(t, db, c, b, 300*time.Millisecond, ack.Atomic(db, func(ctx context.Context, _ *memory.Tx, _ *ack.Attempt) (ack.Evidence, error) {
			calls++
			<-ctx.Done()
			return ack.Evidence{}, ctx.Err()
		}))
		assert.LessOrEqual(t, calls, 3)
		assert.Contains(t, b.told["a"], "reject")
	})
}

// Three commits fail for the database's reasons, and the message is thrown away.
func TestFailuresOfTheDatabaseDoNotCount(t *testing.T) {
	db, b := memory.New(), newBroker(message("a", ""))
	c := orders()
	busy := &busyTx{db, 4}
	run(t, db, c, b, ack.Atomic(busy, func(_ context.Context, _ *memory.Tx, _ *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{ID: "e"}, nil
	}))
	assert.NotContains(t, b.told["a"], "reject", b.told)
}

type busyTx struct {
	*memory.Store
	fails int
}

func (s *busyTx) InTx(ctx context.Context, body func(ctx context.Context, tx *memory.Tx) error) error {
	if s.fails--; s.fails >= 0 {
		return errors.New("the database is busy")
	}
	return s.Store.InTx(ctx, body)
}

// A handler that makes progress in its own transaction, which blocks all other writers, keeps the message.
func TestLongTransactionOnSQLite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, err := sqlite.Open(t.Context(), sqlitetemplate.NewFile(t), nil)
		require.NoError(t, err)
		defer db.Close()
		m := message("a", "")
		m.ReceiveCount = 2
		b, c := newBroker(m), orders()
		c.Lease = ack.LeasePolicy{Length: 200 * time.Millisecond, Extend: true, Cap: 10 * time.Second}
		soon(t, db, c, b, 3*time.Second, ack.Atomic(db, func(ctx context.Context, _ *sqlite.Tx, a *ack.Attempt) (ack.Evidence, error) {
			for range 40 {
				a.Progress()
				time.Sleep(10 * time.Millisecond)
			}
			return ack.Evidence{ID: "e"}, ctx.Err()
		}))
		assert.Equal(t, []string{"ack"}, b.told["a"])
	})
}

// A slow ledger answers renewals only after the handler has returned.
type slow struct {
	*memory.Store
	returned chan struct{}
}

func (l slow) RecordEvidence(ctx context.Context, r ack.RecordEvidence) (ack.Recorded, error) {
	res, err := l.Store.RecordEvidence(ctx, r)
	if r.Steps[0].Event == ack.Renew {
		<-l.returned
	}
	return res, err
}

func TestLateRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := payments()
		c.Lease = ack.LeasePolicy{Length: 300 * time.Millisecond, Extend: true, Cap: 5 * time.Second}
		db := memory.New()
		b := newBroker(message("a", ""))
		returned := make(chan struct{})
		run(t, slow{db, returned}, c, b, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			defer close(returned)
			a.Progress()
			time.Sleep(120 * time.Millisecond) // ends while the renewal waits for its answer
			return ack.Evidence{ID: "e"}, nil
		})
		assert.Equal(t, []string{"ack"}, b.told["a"])
		assert.EqualValues(t, 1, recordOfA(t, db).Renewals)
	})
}

func TestHandlerThatReturnsLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := payments()
		c.Effect, c.Retry, c.Retention.ProviderWindow = ack.LocalAtomic, ack.RetryPolicy{AttemptLimit: 3}, 0
		c.Lease = ack.LeasePolicy{Length: 100 * time.Millisecond}
		db := memory.New()
		g, _ := ack.NewGate(db, c, ack.Options{})
		b := newBroker(message("a", ""))
		b.once = true
		done := make(chan struct{})
		atomically := ack.Atomic(db, func(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{ID: "e"}, nil
		})
		_ = g.Run(t.Context(), b, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			defer close(done)
			time.Sleep(1500 * time.Millisecond)
			return atomically(context.Background(), a)
		})
		<-done
		assert.Empty(t, b.told, "the message is left to the broker")
	})
}

// outbox is a contract for effects that a relay publishes. lookUp says what it finds.
func outbox(f ack.Finding) ack.Contract {
	c := orders()
	c.Effect = ack.LocalWithOutbox
	c.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return f, nil }
	return c
}

func handOver(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
	return ack.Evidence{Handoff: "mail"}, nil
}

// A failed attempt does not keep a later one from being acknowledged.
func TestHandoffAfterAFailure(t *testing.T) {
	db, b, calls := memory.New(), newBroker(message("a", "")), 0
	run(t, db, outbox(ack.Finding{Evidence: "mail"}), b, ack.Atomic(db, func(ctx context.Context, tx *memory.Tx, a *ack.Attempt) (ack.Evidence, error) {
		if calls++; calls == 1 {
			return ack.Evidence{}, errors.New("busy")
		}
		return handOver(ctx, tx, a)
	}))
	assert.Equal(t, []string{"nack", "ack"}, b.told["a"])
	assert.Equal(t, 2, calls)
}

// What was committed counts, whatever the handler says after that.
func TestHandlerFailsAfterItsCommit(t *testing.T) {
	for _, c := range []ack.Contract{orders(), outbox(ack.Finding{Evidence: "mail"})} {
		for _, count := range []int{1, 2} {
			db, commits := memory.New(), 0
			atomically := ack.Atomic(db, func(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
				commits++
				if c.Effect == ack.LocalWithOutbox {
					return ack.Evidence{Handoff: "mail"}, nil
				}
				return ack.Evidence{ID: "e"}, nil
			})
			m := message("a", "")
			m.ReceiveCount = count
			b := newBroker(m)
			run(t, db, c, b, func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
				_, err := atomically(ctx, a)
				return ack.Evidence{}, errors.Join(err, errors.New("the cache is down"))
			})
			assert.Equal(t, 1, commits, c.Effect)
			assert.Equal(t, []string{"ack"}, b.told["a"], c.Effect)
		}
	}
}

// An effect that the receiver rejects ends at once. One whose worker always dies ends at the limit of attempts.
func TestHandoffsHaveALimit(t *testing.T) {
	db, b, calls := memory.New(), newBroker(message("a", "")), 0
	run(t, db, outbox(ack.Finding{Absent: true}), b, ack.Atomic(db, func(ctx context.Context, tx *memory.Tx, a *ack.Attempt) (ack.Evidence, error) {
		calls++
		return handOver(ctx, tx, a)
	}))
	assert.Equal(t, 1, calls)
	assert.Equal(t, []string{"reject"}, b.told["a"])

	medium, clock, calls := memory.NewMedium(), &tomorrow{time.Now()}, 0
	for i := range 5 {
		db = memory.OpenWith(medium, &memory.Options{Clock: clock})
		m := message("a", "")
		m.ReceiveCount = i + 1
		b = newBroker(m)
		b.once = true
		run(t, db, outbox(ack.Finding{Absent: true}), b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			calls++
			_ = db.Close() // the process dies
			return ack.Evidence{}, errors.New("closed")
		})
		clock.now = clock.now.Add(time.Minute)
	}
	assert.Equal(t, 3, calls)
	assert.Equal(t, []string{"reject"}, b.told["a"])
}

// The next version of a contract hands the charge over to an outbox. It does not do so while an older call may have succeeded.
func TestOpenCallIsNotHandedOver(t *testing.T) {
	medium, clock := memory.NewMedium(), &tomorrow{time.Now()}
	db := memory.OpenWith(medium, &memory.Options{Clock: clock})
	b := newBroker(message("a", ""))
	b.once = true
	run(t, db, payments(), b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		_ = db.Close() // the process dies after the call
		return ack.Evidence{ID: "e"}, nil
	})
	clock.now = clock.now.Add(time.Minute)
	db = memory.OpenWith(medium, &memory.Options{Clock: clock})
	c := outbox(ack.Finding{})
	c.Version = 2
	m := message("a", "")
	m.ReceiveCount = 2
	b = newBroker(m)
	b.once = true
	run(t, db, c, b, ack.Atomic(db, func(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
		t.Error("the customer is charged again")
		return ack.Evidence{Handoff: "charge"}, nil
	}))
	r, err := db.GetEvidence(t.Context(), "shop/payments:a")
	require.NoError(t, err)
	assert.Equal(t, ack.EffectIndeterminate, r.State)
	assert.Equal(t, []string{"nack"}, b.told["a"])
}

// A person may take longer to decide than the gate takes to ask again.
func TestResolveAfterAnotherLookup(t *testing.T) {
	db, b := memory.New(), newBroker(message("a", ""))
	b.once = true
	c := payments()
	c.Retry.RepeatLost = false
	c.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{}, nil }
	run(t, db, c, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{}, errors.New("timeout")
	})
	seen, err := db.GetEvidence(t.Context(), "shop/payments:a")
	require.NoError(t, err)
	g, err := ack.NewGate(db, c, ack.Options{})
	require.NoError(t, err)
	_, err = g.Reconcile(t.Context())
	require.NoError(t, err)
	_, err = ack.Resolve(t.Context(), db, ack.Resolution{Record: seen, Operator: "ann", Reason: "it is in the list of charges", Evidence: "ch_1"})
	assert.NoError(t, err)
}

// Another message has the same key, and lacks a field that the older fingerprint needs.
func TestConflictWithoutAnOldField(t *testing.T) {
	db, c := memory.New(), payments()
	text := func(m ack.Message) ([]string, error) { return []string{string(m.Payload)}, nil }
	old := func(m ack.Message) ([]string, error) {
		if len(m.Payload) == 0 {
			return nil, errors.New("no order")
		}
		return text(m)
	}
	charge := func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{ID: "e"}, nil }
	c.Fingerprints = map[uint32]func(ack.Message) ([]string, error){1: old}
	run(t, db, c, newBroker(message("a", "x")), charge)
	c.Version, c.Fingerprints = 2, map[uint32]func(ack.Message) ([]string, error){1: old, 2: text}
	b := newBroker(message("a", ""))
	b.once = true
	run(t, db, c, b, charge)
	assert.Equal(t, []string{"reject"}, b.told["a"])
}
