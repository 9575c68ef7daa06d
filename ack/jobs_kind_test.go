package ack_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// gateFor runs a gate with three attempts for some virtual time.
func gateFor(t *testing.T, length time.Duration, db *memory.Store, s ack.Source, o ack.Options, handle ack.Handler) error {
	t.Helper()
	contract := payments()
	contract.Effect = ack.ExternalWithoutLookup
	contract.Retry = ack.RetryPolicy{AttemptLimit: 3}
	contract.Reviewer = "ann"
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	gate, err := ack.NewGate(db, contract, o)
	require.NoError(t, err)
	ctx, stop := context.WithTimeout(t.Context(), length)
	defer stop()
	return gate.Run(ctx, s, handle)
}

func TestGateOnAKindKeepsItsLimits(t *testing.T) {
	for name, c := range map[string]struct {
		options occurrence.JobOptions
		want    int64
	}{
		"default":     {occurrence.JobOptions{}, 40},
		"concurrency": {occurrence.JobOptions{Concurrency: 5}, 5},
		"rate":        {occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 2, Period: time.Hour, Burst: 2}}, 2},
		"named limit": {occurrence.JobOptions{Limits: []*occurrence.Limit{occurrence.NewLimit("bank", occurrence.LimitOptions{Concurrency: 3})}}, 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			kind := occurrence.Define[int]("charge", c.options)
			for i := range 40 {
				_, err := kind.Record(t.Context(), db, i, nil)
				require.NoError(t, err)
			}
			var begun atomic.Int64
			err := gateFor(t, 5*time.Second, db, ack.JobsOf(db, countersign.Scope{}, kind), ack.Options{}, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
				begun.Add(1)
				time.Sleep(6 * time.Second)
				return ack.Evidence{ID: "debit"}, nil
			})
			require.ErrorIs(t, err, context.DeadlineExceeded)
			assert.Equal(t, c.want, begun.Load(), name)
		})
	}
}

func TestGateOnAKindKeepsItsOwnRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		kind := occurrence.Define[int]("charge", occurrence.JobOptions{Attempts: 1})
		_, err := kind.Record(t.Context(), db, 1, nil)
		require.NoError(t, err)
		_, err = ack.JobsOf(db, countersign.Scope{}, kind).Receive(t.Context()) // by a process that dies
		require.NoError(t, err)
		attempts := 0
		_ = gateFor(t, time.Hour, db, ack.JobsOf(db, countersign.Scope{}, kind), ack.Options{}, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			attempts++
			return ack.Evidence{}, ack.NotDone(errors.New("the bank is closed"))
		})
		assert.Equal(t, 3, attempts)
	})
}

func TestGateReturnsTheErrorOfAMalformedKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		for _, kind := range []*occurrence.Job[int]{nil, {}, occurrence.Define[int]("charge", occurrence.JobOptions{Concurrency: -1})} {
			err := gateFor(t, time.Minute, db, ack.JobsOf(db, countersign.Scope{}, kind), ack.Options{}, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
				return ack.Evidence{}, nil
			})
			assert.ErrorIs(t, err, countersign.ErrMalformed)
		}
	})
}

func TestJobKeepsTheErrorTextOnlyOnRequest(t *testing.T) {
	const text = "card 4242 has expired"
	type consumer func(t *testing.T, db *memory.Store, s ack.Source, o ack.Options)
	inGate := func(length time.Duration, failure error) consumer {
		return func(t *testing.T, db *memory.Store, s ack.Source, o ack.Options) {
			_ = gateFor(t, length, db, s, o, func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{}, failure })
		}
	}
	inOnce := func(attemptLimit int) consumer {
		return func(t *testing.T, db *memory.Store, s ack.Source, o ack.Options) {
			ctx, stop := context.WithTimeout(t.Context(), time.Minute)
			defer stop()
			o.AttemptLimit = attemptLimit
			_ = ack.Once(ctx, s, db, "charge", func(context.Context, *memory.Tx, ack.Message) (int, error) { return 0, errors.New(text) }, o)
		}
	}
	kind := occurrence.Define[int]("charge", occurrence.JobOptions{})
	for name, consume := range map[string]consumer{
		"given up": inGate(time.Minute, ack.Never(errors.New(text))), "retrying": inGate(time.Second/2, ack.NotDone(errors.New(text))),
		"exhausted": inGate(time.Minute, ack.NotDone(errors.New(text))), "in doubt": inGate(time.Minute, errors.New(text)),
		"retrying in Once": inOnce(0), "exhausted in Once": inOnce(2),
	} {
		for _, c := range []struct{ ofKind, stores bool }{{true, true}, {false, true}, {true, false}} {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				recorded, err := kind.Record(t.Context(), db, 1, nil)
				require.NoError(t, err)
				source := ack.Jobs(db, countersign.Scope{}, "charge")
				if c.ofKind {
					source = ack.JobsOf(db, countersign.Scope{}, kind)
				}
				var log strings.Builder
				consume(t, db, source, ack.Options{StoreErrorText: c.stores, Logger: slog.New(slog.NewTextHandler(&log, nil))})

				job, err := db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{ID: recorded.ID})
				require.NoError(t, err)
				assert.Equal(t, c.stores, strings.Contains(job.LastError, text), "%s, %+v: %s", name, c, job.LastError)
				assert.NotContains(t, log.String(), text, name)
				violations, err := storeadmin.Verify(t.Context(), db.Store, nil)
				require.NoError(t, err)
				assert.Empty(t, violations, name)
			})
		}
	}
}

func TestJobKeepsTheErrorTextIfALookUpEndsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		kind := occurrence.Define[int]("charge", occurrence.JobOptions{})
		recorded, err := kind.Record(t.Context(), db, 1, nil)
		require.NoError(t, err)
		var calledAt atomic.Int64
		contract := payments()
		contract.Retry = ack.RetryPolicy{AttemptLimit: 2}
		contract.Lookup = func(context.Context, ack.Record) (ack.Finding, error) {
			return ack.Finding{Absent: time.Now().Unix()-calledAt.Load() > 30}, nil // so a later delivery finds that out
		}
		gate, err := ack.NewGate(db, contract, ack.Options{StoreErrorText: true, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		ctx, stop := context.WithTimeout(t.Context(), 10*time.Minute)
		defer stop()
		_ = gate.Run(ctx, ack.JobsOf(db, countersign.Scope{}, kind), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			calledAt.Store(time.Now().Unix())
			return ack.Evidence{}, errors.New("certificate expired")
		})
		job, err := db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{ID: recorded.ID})
		require.NoError(t, err)
		assert.Equal(t, occurrence.Quarantined, job.State)
		assert.Contains(t, job.LastError, "certificate expired")
	})
}
