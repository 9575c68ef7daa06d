package ack_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/transitions"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const day = 24 * time.Hour

// payments is a contract for calls to a provider that knows idempotency keys.
func payments() ack.Contract {
	return ack.Contract{
		Version: 1, OperationScope: "shop/payments", RequiredEffect: "the customer is charged once", Effect: ack.ExternalWithKey, EvidenceSource: "charges of the provider", Confirms: true,
		Retry:     ack.RetryPolicy{AttemptLimit: 3, RepeatLost: true},
		Retention: ack.Retention{Redelivery: day, Evidence: 2 * day, ProviderWindow: day},
	}
}

func TestValidateNamesEveryProblem(t *testing.T) {
	require.NoError(t, payments().Validate())
	err := ack.Contract{}.Validate()
	for _, field := range []string{"Version", "OperationScope", "RequiredEffect", "Effect", "EvidenceSource", "Retry", "Retention"} {
		assert.ErrorContains(t, err, "contract's "+field)
	}
	require.ErrorIs(t, err, countersign.ErrMalformed)
	for want, change := range map[string]func(c *ack.Contract){
		"shorter time than messages can still come": func(c *ack.Contract) { c.Retention.Evidence = time.Hour },
		"ProviderWindow that is shorter":            func(c *ack.Contract) { c.Retention.ProviderWindow = time.Hour },
		"extended without a Cap":                    func(c *ack.Contract) { c.Lease.Extend = true },
		"Cap that is shorter":                       func(c *ack.Contract) { c.Lease = ack.LeasePolicy{Extend: true, Cap: time.Second} },
		"an effect that can't be looked up":         func(c *ack.Contract) { c.Effect, c.Reviewer = ack.ExternalWithoutLookup, "ann" },
		"who decides after a lost response":         func(c *ack.Contract) { c.Effect, c.Retry.RepeatLost = ack.ExternalWithoutLookup, false },
		"needs HandoffIsComplete":                   func(c *ack.Contract) { c.Effect, c.AcknowledgeOnHandoff = ack.LocalWithOutbox, true },
		"how does the gate learn":                   func(c *ack.Contract) { c.Effect = ack.LocalWithOutbox },
		"an older output could replace a newer one": func(c *ack.Contract) { c.Effect, c.MaxInputAge = ack.Reproducible, day },
		"MaxInputAge":                               func(c *ack.Contract) { c.Effect = ack.Reproducible },
		"no AttemptLimit":                           func(c *ack.Contract) { c.Retry.AttemptLimit = 0 },
		"lost calls are not repeated either":        func(c *ack.Contract) { c.Retry.RepeatLost = false },
		"no ProviderWindow":                         func(c *ack.Contract) { c.Retention.ProviderWindow = 0 },
		"no function for version 2":                 func(c *ack.Contract) { c.Fingerprints = map[uint32]func(ack.Message) ([]string, error){2: nil} },
		"only for reproducible effects":             func(c *ack.Contract) { c.MaxInputAge = day },
		"only for the effect local_with_outbox":     func(c *ack.Contract) { c.AcknowledgeOnHandoff, c.HandoffIsComplete = true, true },
	} {
		c := payments()
		change(&c)
		assert.ErrorContains(t, c.Validate(), want)
	}
	c := payments()
	c.Retention.ProviderWindow, c.Retention.AcceptGap = time.Hour, true
	require.NoError(t, c.Validate(), "the gap is declared")
}

// Decide has an answer to everything, and the eight rows of its contract.
func TestDecide(t *testing.T) {
	now := time.Now()
	known := ack.Record{Key: "k", Fingerprint: ack.Fingerprint{Version: 1}, AsOf: now}
	for _, row := range []struct {
		change func(r *ack.Record)
		acks   bool
		next   ack.Action
	}{
		{func(r *ack.Record) { *r = ack.Record{State: ack.Received} }, false, ack.RejectOrRetain},
		{func(r *ack.Record) { r.State = ack.Conflicting }, false, ack.RejectOrRetain},
		{func(r *ack.Record) { r.State = "other" }, false, ack.RejectOrRetain},
		{func(r *ack.Record) { r.State = ack.PendingEffect }, false, ack.KeepLive},
		{func(r *ack.Record) { r.State, r.Denied = ack.Reserved, true }, false, ack.RetryOrEnd},
		{func(r *ack.Record) {
			r.State, r.Unanswered, r.Owner, r.LeaseUntil = ack.Reserved, true, "w", now.Add(1)
		}, false, ack.KeepLive},
		{func(r *ack.Record) { r.State, r.Unanswered, r.Owner, r.LeaseUntil = ack.Reserved, true, "w", now }, false, ack.Reconcile},
		{func(r *ack.Record) { r.State = ack.EffectIndeterminate }, false, ack.Reconcile},
		{func(r *ack.Record) { r.State, r.Evidence = ack.EffectConfirmed, "e" }, false, ack.CommitLocalState},
		{func(r *ack.Record) { r.State, r.Evidence, r.Reference = ack.EffectConfirmed, "e", "c" }, true, ack.Acknowledge},
		{func(r *ack.Record) { r.State = ack.AcknowledgmentPending }, true, ack.RetryAcknowledgment},
		{func(r *ack.Record) { r.State = ack.TerminalFailure }, false, ack.KeepTerminal},
	} {
		r := known
		row.change(&r)
		d := ack.Decide(r)
		assert.Equal(t, row.acks, d.Acknowledge, "%+v", r)
		assert.Equal(t, row.next, d.Next, "%+v", r)
		assert.NotEmpty(t, d.Why)
	}
}

func TestDiagramIsInTheGuide(t *testing.T) {
	guide, err := os.ReadFile("../docs/core/gates.md")
	require.NoError(t, err)
	assert.Contains(t, string(guide), "```mermaid\n"+diagram()+"```\n", "copy it from diagram")
}

// A broker delivers messages until each is acknowledged or rejected. Their delays are not waited for.
type broker struct {
	confirms bool
	once     bool // a run gets only the messages that were queued at its start
	mu       sync.Mutex
	queue    []ack.Message
	left     int
	done     chan struct{}
	told     map[string][]string
	fails    int // so many acknowledgments

	rejection string // the reason of the last one

	isRunning bool // with once: a run has begun, and has not been told of the end
	due       int  // with once: how many messages this run still gets
}

func newBroker(messages ...ack.Message) *broker {
	return &broker{confirms: true, queue: messages, left: len(messages), done: make(chan struct{}), told: map[string][]string{}}
}

func message(key, payload string) ack.Message {
	return ack.Message{ID: "1 " + key, Key: key, Payload: []byte(payload), ReceiveCount: 1, PublishedAt: time.Now()}
}

func (b *broker) Confirms() bool { return b.confirms }

func (b *broker) Receive(ctx context.Context) (ack.Delivery, error) {
	if b.once && !b.takeDue() {
		return nil, countersign.ErrClosed
	}
	for {
		b.mu.Lock()
		if len(b.queue) > 0 {
			m := b.queue[0]
			b.queue = b.queue[1:]
			b.mu.Unlock()
			return &delivery{b, m}, nil
		}
		b.mu.Unlock()
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-b.done:
			return nil, countersign.ErrClosed
		case <-time.After(time.Millisecond):
		}
	}
}

// takeDue reports whether the current run gets another message. One that is given back waits for
// the next run, however soon that happens.
func (b *broker) takeDue() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.isRunning {
		b.due = len(b.queue)
	}
	b.isRunning = b.due > 0
	b.due--
	return b.isRunning
}

type delivery struct {
	b *broker
	m ack.Message
}

func (d *delivery) tell(what string, ends bool) {
	d.b.mu.Lock()
	defer d.b.mu.Unlock()
	d.b.told[d.m.Key] = append(d.b.told[d.m.Key], what)
	if !ends {
		d.m.ReceiveCount++
		d.b.queue = append(d.b.queue, d.m)
	} else if d.b.left--; d.b.left == 0 {
		close(d.b.done)
	}
}

func (d *delivery) Message() ack.Message { return d.m }

func (d *delivery) Ack(context.Context) (bool, error) {
	d.b.mu.Lock()
	fails := d.b.fails > 0
	d.b.fails--
	d.b.mu.Unlock()
	if fails {
		d.tell("lost", false)
		return false, errors.New("lost")
	}
	d.tell("ack", true)
	return d.b.confirms, nil
}

func (d *delivery) Nack(context.Context, string, time.Duration) error {
	d.tell("nack", false)
	return nil
}

func (d *delivery) Extend(context.Context) error { return nil }

func (d *delivery) Reject(_ context.Context, reason string) error {
	d.b.mu.Lock()
	d.b.rejection = reason
	d.b.mu.Unlock()
	d.tell("reject", true)
	return nil
}

// run lets a gate handle all messages.
func run(t *testing.T, l ack.Ledger, c ack.Contract, b *broker, handle ack.Handler) {
	t.Helper()
	g, err := ack.NewGate(l, c, ack.Options{})
	require.NoError(t, err)
	require.ErrorIs(t, g.Run(t.Context(), b, handle), countersign.ErrClosed)
}

// Whatever a handler does, the message is not acknowledged without evidence, and comes to an end.
func TestHandlersThatMisbehave(t *testing.T) {
	c := payments()
	c.Retry, c.Effect, c.Reviewer = ack.RetryPolicy{AttemptLimit: 2}, ack.Reproducible, ""
	c.OutputVersion, c.MaxInputAge = func(ack.Message) (uint64, error) { return 7, nil }, time.Hour
	for name, handle := range map[string]ack.Handler{
		"panics": func(context.Context, *ack.Attempt) (ack.Evidence, error) { panic("x") },
		"ends": func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			runtime.Goexit()
			return ack.Evidence{}, nil
		},
		"proves nothing": func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{}, nil },
		"proves too much": func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{ID: strings.Repeat("x", 1000)}, nil
		},
		"fails": func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			assert.Equal(t, uint64(7), a.OutputVersion)
			return ack.Evidence{ID: "e"}, errors.New("no")
		},
	} {
		t.Run(name, func(t *testing.T) {
			db, b := memory.New(), newBroker(message("a", ""))
			run(t, db, c, b, handle)
			assert.Equal(t, []string{"nack", "reject"}, b.told["a"])
			r, err := db.GetEvidence(t.Context(), "shop/payments:a")
			require.NoError(t, err)
			assert.Equal(t, ack.TerminalFailure, r.State)
			assert.NotEmpty(t, r.Reason)
		})
	}
}

// A handler that never returns holds up nobody else, and its message is left to the broker.
func TestStuckHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, b := memory.New(), newBroker(message("stuck", ""), message("b", ""))
		g, err := ack.NewGate(db, payments(), ack.Options{Concurrency: 1})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		forever := make(chan struct{})
		defer close(forever)
		go func() {
			for b.done != nil {
				b.mu.Lock()
				told := len(b.told["b"])
				b.mu.Unlock()
				if told > 0 {
					stop()
					return
				}
				time.Sleep(time.Second)
			}
		}()
		require.ErrorIs(t, g.Run(ctx, b, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			if a.Key == "stuck" {
				<-forever
			}
			return ack.Evidence{ID: "e"}, nil
		}), context.Canceled)
		assert.Equal(t, map[string][]string{"b": {"ack"}}, b.told)
	})
}

// Nothing that a message or an error says gets into the database's files or the log.
func TestNothingSecretIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const secret = "s3cr3t-t0ken"
		folder, log := t.TempDir(), &bytes.Buffer{}
		db, err := sqlite.Open(t.Context(), filepath.Join(folder, "a.db"), nil)
		require.NoError(t, err)
		c := payments()
		c.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{}, errors.New(secret) }
		c.DeadLetter = func(context.Context, ack.Message, string) (string, error) { return "letter", nil }
		b := newBroker(message("a", secret), message("b", secret), message("c", secret))
		g, err := ack.NewGate(db, c, ack.Options{Logger: slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))})
		require.NoError(t, err)
		ctx, stop := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer stop()
		_ = g.Run(ctx, b, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			switch a.Key {
			case "a":
				return ack.Evidence{}, ack.Never(errors.New(secret))
			case "b":
				return ack.Evidence{}, errors.New(secret)
			}
			panic(secret)
		})
		require.NoError(t, db.Close())
		assert.Contains(t, log.String(), "given up")
		assert.NotContains(t, log.String(), secret)
		files, err := filepath.Glob(folder + "/*")
		require.NoError(t, err)
		require.NotEmpty(t, files)
		for _, name := range files {
			data, err := os.ReadFile(name)
			require.NoError(t, err)
			assert.NotContains(t, string(data), secret, name)
		}
	})
}

// Effects that nobody knows about are looked up without a delivery, or decided by a person.
func TestReconcileAndResolve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		c := payments()
		c.Retry.RepeatLost = false
		var answer ack.Finding
		c.Lookup = func(context.Context, ack.Record) (ack.Finding, error) { return answer, nil }
		b := newBroker(message("a", ""), message("b", ""), message("c", ""))
		g, err := ack.NewGate(db, c, ack.Options{})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		lost := 0
		var mu sync.Mutex
		_ = g.Run(ctx, b, func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			mu.Lock()
			defer mu.Unlock()
			if lost++; lost == 3 {
				stop()
			}
			return ack.Evidence{}, errors.New("timeout")
		})
		reconciled, err := g.Reconcile(t.Context())
		require.NoError(t, err)
		assert.Equal(t, ack.Reconciled{Unknown: 3}, reconciled)

		seen := func(key string) ack.Record {
			r, err := db.GetEvidence(t.Context(), "shop/payments:"+key)
			require.NoError(t, err)
			return r
		}
		r, err := ack.Resolve(t.Context(), db, ack.Resolution{Record: seen("a"), Operator: "ann", Reason: "seen in the provider's list", Evidence: "charge"})
		require.NoError(t, err)
		assert.Equal(t, []any{ack.EffectConfirmed, "charge", "ann", ""}, []any{r.State, r.Evidence, r.Operator, r.Owner})
		_, err = ack.Resolve(t.Context(), db, ack.Resolution{Record: seen("a"), Operator: "ann", Absent: true})
		require.ErrorIs(t, err, countersign.ErrRefused)
		r, err = ack.Resolve(t.Context(), db, ack.Resolution{Record: seen("b"), Operator: "ann", Reason: "too late", GiveUp: true})
		require.NoError(t, err)
		assert.Equal(t, ack.TerminalFailure, r.State)
		for _, wrong := range []ack.Resolution{{}, {Record: seen("c"), Operator: "ann"}, {Record: seen("c"), Operator: "ann", Absent: true, GiveUp: true}, {Record: seen("c"), Absent: true}} {
			_, err = ack.Resolve(t.Context(), db, wrong)
			require.ErrorIs(t, err, countersign.ErrMalformed)
		}

		answer = ack.Finding{Evidence: "found"}
		reconciled, err = g.Reconcile(t.Context())
		require.NoError(t, err)
		assert.Equal(t, ack.Reconciled{Found: 1}, reconciled)
	})
}

// With Once, each message is handled once, whatever the broker does.
func TestOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		b := newBroker(message("a", "1"), message("b", "1"), message("a", "2"), message("refused", ""), message("fails", ""), message("a", "1"))
		b.fails = 1
		handled := map[string]int{}
		var mu sync.Mutex
		err := ack.Once(t.Context(), b, db, "count", func(_ context.Context, _ *memory.Tx, m ack.Message) (int, error) {
			mu.Lock()
			defer mu.Unlock()
			handled[m.Key]++
			switch {
			case m.Key == "refused":
				return 0, once.Refuse(errors.New("no"))
			case m.Key == "fails" && m.ReceiveCount == 1:
				panic("the first time")
			}
			return len(handled), nil
		}, ack.Options{Concurrency: 1})
		require.ErrorIs(t, err, countersign.ErrClosed)
		assert.Equal(t, map[string]int{"a": 1, "b": 1, "refused": 1, "fails": 2}, handled)
		assert.Equal(t, map[string][]string{"a": {"lost", "reject", "ack", "ack"}, "b": {"ack"}, "refused": {"ack"}, "fails": {"nack", "ack"}}, b.told)
	})
}

// A job that was recorded long before it is due is not old when it comes.
func TestJobsOfTheFuture(t *testing.T) {
	clock := countersigntest.Memory(t)
	db, scope := clock.Open(), countersign.DefaultScope()
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "now", "a", 1))
	due := clock.Now().Add(31 * 24 * time.Hour)
	_, err := occurrence.NewClient(db, scope).Record(t.Context(), occurrence.Record{Trigger: "now", IdempotencyID: "b", Payload: []byte("1"), NotBefore: due})
	require.NoError(t, err)
	for _, published := range []time.Time{clock.Now(), due} {
		d, err := ack.Jobs(db, scope).Receive(t.Context())
		require.NoError(t, err)
		assert.Equal(t, published, d.Message().PublishedAt)
		_, err = d.Ack(t.Context())
		require.NoError(t, err)
		clock.Advance(31 * 24 * time.Hour)
	}
}

func TestContractMustFitTheSource(t *testing.T) {
	b := newBroker(message("a", ""))
	b.confirms = false
	g, err := ack.NewGate(memory.New(), payments(), ack.Options{})
	require.NoError(t, err)
	nothing := func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{ID: "e"}, nil }
	require.ErrorIs(t, g.Run(t.Context(), b, nothing), countersign.ErrMalformed)
}

// An effect of an owner is acknowledged when the relay has its receipt.
func TestEffectIDs(t *testing.T) {
	look := ack.LookUpEffect(memory.New())
	for _, wrong := range []string{"", "1:", "5:a/b", "1:ab", "x:a/b", "-1:a/b", "99999999999999999999:a/b"} {
		_, err := look(t.Context(), ack.Record{Handoff: wrong})
		require.ErrorIs(t, err, countersign.ErrMalformed, wrong)
	}
	_, err := look(t.Context(), ack.Record{Handoff: ack.EffectID("a/b:1", "c/d")})
	require.ErrorIs(t, err, countersign.ErrRefused)
	assert.ErrorContains(t, err, "a/b:1")
}

// diagram returns the transitions between different states as a Mermaid diagram.
func diagram() string {
	var b strings.Builder
	b.WriteString("stateDiagram-v2\n")
	for _, t := range transitions.All() {
		switch {
		case t.From == "":
			fmt.Fprintf(&b, "    [*] --> %s: %s\n", t.To, t.Event)
		case t.From != t.To && t.If != "":
			fmt.Fprintf(&b, "    %s --> %s: %s, if %s\n", t.From, t.To, t.Event, t.If)
		case t.From != t.To:
			fmt.Fprintf(&b, "    %s --> %s: %s\n", t.From, t.To, t.Event)
		}
	}
	return b.String()
}
