package ops_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func namespaceNamed(name string) countersign.Namespace {
	return countersign.Namespace{EventStore: "shop", Name: name}
}

// runAsJob runs a function as a new job in a queue, and returns its subject.
func runAsJob(t *testing.T, db *memory.Store, scope countersign.Scope, id string, do func(ctx context.Context) error) countersign.Subject {
	t.Helper()
	job := occurrence.Define[string]("place", occurrence.JobOptions{})
	worker := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{})
	job.Handle(worker, func(ctx context.Context, _ string, _ occurrence.Claimed) error { return do(ctx) })
	recorded, err := job.Record(t.Context(), db, "", &occurrence.RecordOptions{Scope: scope, ID: id})
	require.NoError(t, err)
	_, err = worker.RunDue(t.Context())
	require.NoError(t, err)
	return countersign.NewSubject(countersign.JobSubject, recorded.ID)
}

// runUntilIdle runs a runner in a bubble until it has nothing to do.
func runUntilIdle(t *testing.T, run func(ctx context.Context) error) {
	ctx, stop := context.WithTimeout(t.Context(), 10*time.Second)
	defer stop()
	require.ErrorIs(t, run(ctx), context.DeadlineExceeded)
}

func pendingMessages(t *testing.T, db store.Backend, tenant string) []ops.Item {
	t.Helper()
	return listAll(t, db, ops.Filter{Kind: countersign.EffectSubject, State: "pending", Tenant: tenant})
}

func TestEachSenderLeavesItsCauseAndItsTenant(t *testing.T) {
	eu := namespaceNamed("eu")
	mail := relay.Message{Kind: "mail"}
	type sender func(t *testing.T, db *memory.Store) (cause countersign.Subject, tenant string)
	recordPay := func(t *testing.T, db *memory.Store) string {
		recorded, err := occurrence.Define[string]("pay", occurrence.JobOptions{}).Record(t.Context(), db, "", &occurrence.RecordOptions{Scope: eu.Scope()})
		require.NoError(t, err)
		return recorded.ID
	}
	for name, send := range map[string]sender{
		"nobody": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			require.NoError(t, relay.Send(t.Context(), db, mail))
			return "", ""
		},
		"own transaction": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			require.NoError(t, db.InTx(countersign.WithCause(t.Context(), "import"), func(ctx context.Context, tx *memory.Tx) error {
				return relay.Send(ctx, tx, mail)
			}))
			return "import", ""
		},
		"request": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/orders", nil)
			r.Header.Set("Idempotency-Key", "key-1")
			idempotency.Handler(db, func(_ http.ResponseWriter, r *http.Request, tx *memory.Tx) error {
				return relay.Send(r.Context(), tx, mail)
			}, idempotency.Options{Caller: idempotency.OneCaller, On4xx: idempotency.RollBackRows}).ServeHTTP(httptest.NewRecorder(), r)
			return locate(t, db, "key-1").Matches[0].Subject, ""
		},
		"job": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			return runAsJob(t, db, eu.Scope(), "1", func(ctx context.Context) error { return relay.Send(ctx, db, mail) }), "eu"
		},
		"job of the application": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			return runAsJob(t, db, countersign.Application("shop"), "1", func(ctx context.Context) error { return relay.Send(ctx, db, mail) }), ""
		},
		"job that names another tenant": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			named := relay.Message{Kind: "mail", Tenant: "us"}
			return runAsJob(t, db, eu.Scope(), "1", func(ctx context.Context) error { return relay.Send(ctx, db, named) }), "us"
		},
		"once in a job": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			runAsJob(t, db, eu.Scope(), "1", func(ctx context.Context) error {
				_, err := once.Do(ctx, db, once.Message{Handler: "h", ID: "1"}, func(ctx context.Context, tx *memory.Tx) (int, error) {
					return 1, relay.Send(ctx, tx, mail)
				})
				return err
			})
			return "message/h/1", "eu"
		},
		"commit in a job": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			effects := []durable.Intent{{ID: "a", Kind: "mail", Payload: payload}}
			return runAsJob(t, db, eu.Scope(), "1", func(ctx context.Context) error {
				_, err := db.CommitOwner(ctx, durable.Commit{Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: effects})
				return err
			}), "eu"
		},
		"step": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			worker := occurrence.NewWorker(db, eu.Scope(), occurrence.WorkerOptions{})
			checkoutFlow.Handle(worker, func(f *flow.Run, _ string) (string, error) {
				return flow.Step(f, "mail", func(ctx context.Context, _ string) (string, error) { return "", relay.Send(ctx, db, mail) })
			})
			_, err := checkoutFlow.Start(t.Context(), db, "", &occurrence.RecordOptions{Scope: eu.Scope(), ID: "1"})
			require.NoError(t, err)
			_, err = worker.RunDue(t.Context())
			require.NoError(t, err)
			return countersign.NewSubject(countersign.JobSubject, occurrence.ID(eu.Scope(), checkoutFlow.Trigger(), "1")), "eu"
		},
		"consumer of jobs": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			id := recordPay(t, db)
			runUntilIdle(t, func(ctx context.Context) error {
				return ack.Once(ctx, ack.Jobs(db, eu.Scope(), "pay"), db, "h", func(ctx context.Context, tx *memory.Tx, _ ack.Message) (int, error) {
					return 1, relay.Send(ctx, tx, mail)
				}, ack.Options{})
			})
			return countersign.NewSubject(countersign.MessageSubject, "h", id), "eu"
		},
		"local commit of a gate": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			id := recordPay(t, db)
			contract := ack.Contract{
				Version: 1, OperationScope: "pay", RequiredEffect: "one charge", Effect: ack.ExternalWithKey, EvidenceSource: "the bank", Confirms: true,
				Retry: ack.RetryPolicy{AttemptLimit: 1}, Retention: ack.Retention{Redelivery: time.Hour},
				Lookup: func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{Absent: true}, nil },
			}
			contract.CommitLocally = func(ctx context.Context, _ ack.Record) (string, error) { return "row-1", relay.Send(ctx, db, mail) }
			gate, err := ack.NewGate(db, contract, ack.Options{})
			require.NoError(t, err)
			runUntilIdle(t, func(ctx context.Context) error {
				return gate.Run(ctx, ack.Jobs(db, eu.Scope(), "pay"), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
					return ack.Evidence{ID: "ch_1"}, nil
				})
			})
			return countersign.NewSubject(countersign.DeliverySubject, "pay:"+id), "eu"
		},
		"observer": func(t *testing.T, db *memory.Store) (countersign.Subject, string) {
			_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "placed", Schema: []byte("true")}}})
			require.NoError(t, err)
			_, err = db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: eventlog.Log(eu), Events: []eventlog.Event{{Type: "placed", Source: "order/1", Content: []byte("{}")}}})
			require.NoError(t, err)
			observer, err := eventlog.NewObserver(db, func(ctx context.Context, _ eventlog.Delivery) error {
				return relay.Send(ctx, db, mail)
			}, eventlog.ObserverOptions{Name: "mailer", Sequence: eventlog.Log(eu)})
			require.NoError(t, err)
			runUntilIdle(t, observer.Run)
			return countersign.NewSubject(countersign.PartitionSubject, "shop", "eu", eventlog.DefaultSequence, "mailer", "order/1"), "eu"
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				cause, tenant := send(t, db)
				sent := pendingMessages(t, db, tenant)
				require.Len(t, sent, 1)
				assert.Equal(t, cause, sent[0].Cause)
				assert.Equal(t, tenant, sent[0].Tenant)
				assert.False(t, sent[0].IsOriginUnknown)
				if _, _, err := cause.Parse(); err == nil && name != "observer" { // a partition has no story unless it is stuck
					assert.Contains(t, subjects(show(t, db, cause).Items), sent[0].Subject)
					assert.Contains(t, subjects(show(t, db, sent[0].Subject).Items), cause)
				}
			})
		})
	}
}

func TestMalformedTenantIsRefused(t *testing.T) {
	db := memory.New()
	for tenant, want := range map[string]any{"a\x00": new(*countersign.MalformedError), strings.Repeat("a", countersign.MaxIdentityBytes+1): new(*countersign.LimitError)} {
		assert.ErrorAs(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", Tenant: tenant}), want)
		_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Tenant: tenant})
		assert.ErrorAs(t, err, want)
	}
}

func TestStoryHasNoMessageThatOnlySharesItsKeyAndItsTime(t *testing.T) {
	db := memory.New()
	job := runAsJob(t, db, countersign.DefaultScope(), "order-1", func(context.Context) error {
		return relay.Send(t.Context(), db, relay.Message{Kind: "mail", Key: "order-1"})
	})
	assert.Len(t, show(t, db, job).Items, 1)
}

// twoOrders returns a store in which the tenants eu and us each have a job "order-1" that has sent a message. The
// message of us has that key and is parked. That of eu is pending, and has another key, or it would wait for the parked
// one.
func twoOrders(t *testing.T) (db *memory.Store, ofEU, ofUS countersign.Subject) {
	db = memory.New()
	for _, tenant := range []string{"us", "eu"} {
		runAsJob(t, db, namespaceNamed(tenant).Scope(), "order-1", func(ctx context.Context) error {
			return relay.Send(ctx, db, relay.Message{Kind: "mail", Key: map[string]string{"us": "order-1", "eu": "eu/order-1"}[tenant], ID: tenant})
		})
	}
	ofUS = failFirstMessage(t, db, true)
	return db, pendingMessages(t, db, "eu")[0].Subject, ofUS
}

func TestTenantsWithTheSameKeyKeepTheirOwnVerdicts(t *testing.T) {
	db, ofEU, ofUS := twoOrders(t)
	stories := locate(t, db, "order-1").Stories
	require.Len(t, stories, 2)
	assert.Equal(t, []countersign.Subject{ofUS, ofEU}, []countersign.Subject{stories[0].Verdict.Subject, stories[1].Verdict.Subject})
	assert.NotContains(t, subjects(stories[0].Items), ofEU)

	assert.Equal(t, []countersign.Subject{ofUS}, subjects(listAll(t, db, ops.Filter{Tenant: "us"})))
	assert.Empty(t, listAll(t, db, ops.Filter{Kind: countersign.EffectSubject, Tenant: "eu"}))
	assert.Equal(t, map[string]int{"": 0, "parked": 0, "retrying": 0, "pending": 1}, countsOfOutbox(t, db, "eu"))
	assert.Equal(t, map[string]int{"": 1, "parked": 1, "retrying": 0, "pending": 0}, countsOfOutbox(t, db, "us"))
}

func countsOfOutbox(t *testing.T, db store.Backend, tenant string) map[string]int {
	t.Helper()
	counts, err := ops.Count(t.Context(), db, ops.Filter{Kind: countersign.EffectSubject, Tenant: tenant})
	require.NoError(t, err)
	byState := map[string]int{}
	for _, c := range counts {
		byState[c.State] = c.Count
	}
	return byState
}

func TestOperatorOfOneTenantSeesNoMessageOfAnother(t *testing.T) {
	db, ofEU, ofUS := twoOrders(t)
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", ID: "order-1", Tenant: "without a queue"}))
	runAsJob(t, db, namespaceNamed("us").Scope(), "order-2", func(ctx context.Context) error {
		return relay.Send(ctx, db, relay.Message{Kind: "mail", ID: "order-2", Tenant: "eu"})
	})
	assert.Len(t, pendingMessages(t, store.Wrap(db), ""), 3, "a wrapper that hides nothing")

	limited := consoleOf(db, "eu")
	assert.Len(t, pendingMessages(t, limited, ""), 2)
	assert.Empty(t, listAll(t, limited, ops.Filter{}))
	assert.Zero(t, countsOfOutbox(t, limited, "")["parked"])
	assert.Equal(t, ofEU, onlyVerdict(t, limited, "order-1").Subject)
	for _, text := range []string{"order-1", "order-2", "us", string(ofUS)} {
		found := locate(t, limited, text)
		items := found.Matches
		for _, story := range found.Stories {
			items = append(items, story.Items...)
			assert.False(t, slices.ContainsFunc(story.Entries, func(e ops.Entry) bool { return e.Subject == ofUS }), text)
		}
		for _, i := range items {
			assert.Contains(t, []string{"eu", ""}, i.Tenant, "%s finds %s", text, i.Subject)
		}
	}
	_, err := ops.Show(t.Context(), limited, ofUS, ops.ShowOptions{})
	assert.ErrorAs(t, err, new(*ops.UnknownSubjectError))
}

// handleMessage runs a handler for the message "msg-1", and then all jobs.
func (s *flowShop) handleMessage(handle func(ctx context.Context) error) {
	s.t.Helper()
	require.NoError(s.t, handle(countersign.WithCause(s.t.Context(), "message/place/msg-1")))
	_, err := once.Do(s.t.Context(), s.db, once.Message{Handler: "place", ID: "msg-1"}, func(context.Context, *memory.Tx) (int, error) { return 1, nil })
	require.NoError(s.t, err)
	s.work()
}

func recordWithID(ctx context.Context, s *flowShop, job *occurrence.Job[string], id string) error {
	_, err := job.Record(ctx, s.db, "", &occurrence.RecordOptions{ID: id})
	return err
}

func TestSearchShowsTheSiblingsOfEachKindOfMatch(t *testing.T) {
	effects := []durable.Intent{{ID: "a", Kind: "mail", Payload: payload}}
	for name, match := range map[string]func(ctx context.Context, s *flowShop) error{
		"job": func(ctx context.Context, s *flowShop) error {
			return recordWithID(ctx, s, s.kind("ship", nil), "order-1")
		},
		"key": func(ctx context.Context, s *flowShop) error {
			return relay.Send(ctx, s.db, relay.Message{Kind: "paid", Key: "order-1"})
		},
		"id of a message": func(ctx context.Context, s *flowShop) error {
			return relay.Send(ctx, s.db, relay.Message{Kind: "paid", Key: "depot", ID: "order-1"})
		},
		"owner": func(ctx context.Context, s *flowShop) error {
			_, err := s.db.CommitOwner(ctx, durable.Commit{Owner: "order-1", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: effects})
			return err
		},
	} {
		for _, id := range []string{"", "invoice-77"} {
			t.Run(name+" "+id, func(t *testing.T) {
				s := newFlowShop(t, byInput)
				invoice := s.kind("invoice", errors.New("no address"))
				s.handleMessage(func(ctx context.Context) error { return errors.Join(match(ctx, s), recordWithID(ctx, s, invoice, id)) })
				assert.Regexp(t, `^The job invoice .* is quarantined`, onlyVerdict(t, s.db, "order-1").Text)
			})
		}
	}
}

func TestSiblingsOfACauseWithoutARecordAreFound(t *testing.T) {
	s := newFlowShop(t, byInput)
	ctx := countersign.WithCause(t.Context(), "checkout 17")
	require.NoError(t, recordWithID(ctx, s, s.kind("ship", nil), "order-1"))
	require.NoError(t, relay.Send(ctx, s.db, relay.Message{Kind: "mail"}))
	s.work()
	parked := failFirstMessage(t, s.db, true)
	assert.Equal(t, parked, onlyVerdict(t, s.db, "order-1").Subject)

	s.Advance(time.Second)
	require.NoError(t, recordWithID(ctx, s, s.kind("invoice", errors.New("no address")), ""))
	s.work()
	assert.Equal(t, "quarantined", onlyVerdict(t, s.db, "order-1").State)
}

func TestMatchThatHasCausedAnotherOneKeepsItsSiblings(t *testing.T) {
	s := newFlowShop(t, byInput)
	archive := s.kind("archive", nil)
	ship := occurrence.Define[string]("ship", occurrence.JobOptions{})
	ship.Handle(s.worker, func(ctx context.Context, _ string, _ occurrence.Claimed) error {
		return recordWithID(ctx, s, archive, "order-1")
	})
	invoice := s.kind("invoice", errors.New("no address"))
	s.handleMessage(func(ctx context.Context) error {
		return errors.Join(recordWithID(ctx, s, ship, "order-1"), recordWithID(ctx, s, invoice, ""))
	})
	s.work()
	assert.Equal(t, "quarantined", onlyVerdict(t, s.db, "order-1").State)
}

func TestOrderOfABatchDoesNotGetTheVerdictOfAnother(t *testing.T) {
	s := newFlowShop(t, byInput)
	ship := occurrence.Define[string]("ship", occurrence.JobOptions{Attempts: 1})
	ship.Handle(s.worker, func(_ context.Context, _ string, job occurrence.Claimed) error {
		if job.IdempotencyID == "order-1" || job.IdempotencyID == "order-3" {
			return nil
		}
		return errors.New("no address")
	})
	invoice := s.kind("invoice", errors.New("no address"))
	s.handleMessage(func(ctx context.Context) error {
		return errors.Join(
			recordWithID(ctx, s, ship, "order-1"), recordWithID(ctx, s, ship, "order-2"), recordWithID(ctx, s, ship, "order-3"),
			recordWithID(ctx, s, invoice, "invoice-order-3"), relay.Send(ctx, s.db, relay.Message{Kind: "paid", Key: "order-2"}))
	})
	story := locate(t, s.db, "order-1").Stories[0]
	assert.Equal(t, "done", story.Verdict.State)
	assert.Contains(t, fmt.Sprint(story.Unknown), "similar records with other ids")
	assert.Equal(t, "quarantined", onlyVerdict(t, s.db, "order-3").State)

	s.handleMessage(func(ctx context.Context) error { return recordWithID(ctx, s, ship, "") })
	assert.Equal(t, "quarantined", onlyVerdict(t, s.db, "order-1").State, "a job without an id can be any order's")
}

func TestParkedMessageIsFoundAmongTooManyPendingOnes(t *testing.T) {
	db := memory.New()
	sendMessages(t, db, "stock", "early", 5_000)
	failFirstMessage(t, db, false)
	require.NoError(t, relay.Send(countersign.WithCause(t.Context(), "message/place/1"), db, relay.Message{Kind: "mail", Key: "ann"}))
	parked := failFirstMessage(t, db, true)
	sendMessages(t, db, "stock", "late", 1_000)

	story := show(t, db, "message/place/1")
	assert.Equal(t, parked, story.Verdict.Subject)
	assert.True(t, story.IsCut)
	thorough, err := ops.Show(t.Context(), db, "message/place/1", ops.ShowOptions{Limit: -1})
	require.NoError(t, err)
	assert.False(t, thorough.IsCut)
}

func TestPublishedMessageIsFoundByItsKeyOrItsTimeInALargeOutbox(t *testing.T) {
	s := newFlowShop(t, byInput)
	sendMessages(t, s.db, "paid", "order-1", 1)
	s.Advance(time.Hour)
	job := runAsJob(t, s.db, countersign.DefaultScope(), "order-1", func(ctx context.Context) error {
		return relay.Send(ctx, s.db, relay.Message{Kind: "paid", Key: "order-1"}, relay.Message{Kind: "mail"})
	})
	claimed, err := s.db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 2})
	require.NoError(t, err)
	for _, c := range claimed {
		settle := relay.SettleEffects{Lease: c.Lease}
		for _, p := range c.Publications {
			settle.Results = append(settle.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
		}
		_, err := s.db.SettleEffects(t.Context(), settle)
		require.NoError(t, err)
	}
	s.Advance(time.Hour)
	sendMessages(t, s.db, "stock", "depot", 1_000)

	items, _ := outline(show(t, s.db, job))
	assert.ElementsMatch(t, []string{"place order-1 completed:", "paid with the key order-1 applied:", "mail without a key applied:"}, items)
}

func TestOrderOfABatchKeepsItsMessageIfItsIDContainsThatOfAnother(t *testing.T) {
	s := newFlowShop(t, byInput)
	ship := s.kind("ship", nil)
	s.handleMessage(func(ctx context.Context) error {
		return errors.Join(
			recordWithID(ctx, s, ship, "order-7"), recordWithID(ctx, s, ship, "order-7-2"),
			relay.Send(ctx, s.db, relay.Message{Kind: "mail", ID: "mail-order-7-2"}))
	})
	parked := failFirstMessage(t, s.db, true)
	assert.Equal(t, parked, onlyVerdict(t, s.db, "order-7-2").Subject)
}
