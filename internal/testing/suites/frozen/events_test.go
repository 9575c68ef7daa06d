package frozen_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
)

const operator = "ann"

var (
	shop        = countersign.DefaultScope()
	namespace   = countersign.Namespace{EventStore: shop.EventStore, Name: shop.Namespace}
	sales       = eventlog.Log(namespace)
	observerKey = eventlog.ObserverKey{Sequence: sales, Name: "reports"}
	operatorAct = audit.Act{Operator: operator, Action: "erase", Subject: "sale"}

	saleType = eventlog.RegisterEventTypes{
		EventStore: shop.EventStore, Types: []eventlog.EventType{{ID: "sold", Schema: []byte("true")}},
	}
	uniqueSeats = eventlog.RegisterConstraints{EventStore: shop.EventStore, Constraints: []eventlog.Constraint{
		{Name: "seat", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "sold", Properties: []string{"seat"}}}},
	}}
)

// request returns the work of calling a method, such as (*store.Database).AppendEvents.
func request[Request, Result any](
	method func(*store.Database, context.Context, Request) (Result, error), req Request, count func() int,
) work {
	do := func(ctx context.Context, db *store.Database) error { return errorOf(method(db, ctx, req)) }
	return work{do, count}
}

// command is [request] for a method without a result.
func command[Request any](method func(*store.Database, context.Context, Request) error, req Request, count func() int) work {
	return work{func(ctx context.Context, db *store.Database) error { return method(db, ctx, req) }, count}
}

func oneIf(isDone bool) int {
	if isDone {
		return 1
	}
	return 0
}

func inspectorOf(db *store.Database) inspect.Port { return port.Of(db).(inspect.Port) }

// countActs returns the length of the audit log.
func (s *scene) countActs() int { return len(must(s.books.ListActs(s.ctx, audit.ListActs{})).Acts) }

func (s *scene) hasAct() int { return oneIf(s.countActs() > 0) }

type lastYear struct{}

func (lastYear) Now() time.Time { return time.Now().AddDate(-1, 0, 0) }

// aYearAgo lets prepare write records that are old by now.
func (s *scene) aYearAgo(prepare func(past *scene)) {
	db := must(s.site.openHealthy(s.ctx, lastYear{}))
	defer func() { _ = db.Close() }()
	prepare(&scene{ctx: s.ctx, db: db, books: db})
}

func sale(seat int) eventlog.AppendEvents {
	event := eventlog.Event{Type: "sold", Source: "cart", Content: fmt.Appendf(nil, `{"seat":%d}`, seat)}
	return eventlog.AppendEvents{Sequence: sales, Events: []eventlog.Event{event}}
}

// sellSeat appends with a new source, because a constraint lets a source repeat its own value.
func sellSeat(ctx context.Context, db *store.Database, seat int) error {
	req := sale(seat)
	req.Events[0].Source = rand.Text()
	return errorOf(db.AppendEvents(ctx, req))
}

// startLog appends an event to a log, and returns the function that counts the later ones.
func (s *scene) startLog(log eventlog.Sequence) (countLater func() int) {
	must(s.db.RegisterEventTypes(s.ctx, saleType))
	first := sale(0)
	first.Sequence = log
	must(s.db.AppendEvents(s.ctx, first))
	return func() int { return len(must(s.books.ReadEvents(s.ctx, eventlog.ReadEvents{Sequence: log})).Events) - 1 }
}

func (s *scene) claimObserver() eventlog.ObserverState {
	s.startLog(sales)
	return must(s.db.ClaimObserver(s.ctx, eventlog.ClaimObserver{Key: observerKey, Holder: "h", Lease: eventlog.MaxLease}))
}

// releaseObserver leaves an observer behind the first event.
func (s *scene) releaseObserver(aside ...eventlog.PartitionProgress) {
	fence := s.claimObserver().Fence
	must(s.db.SaveObserver(s.ctx, eventlog.SaveObserver{Key: observerKey, Fence: fence, Next: 1, Partitions: aside, Release: true}))
}

// cursor returns 0 if the observer does not exist.
func (s *scene) cursor() int {
	state, _ := s.books.ReadObserver(s.ctx, observerKey)
	return oneIf(state.Next == 1)
}

var failedCart = eventlog.PartitionProgress{Source: "cart", Error: "no", Failed: true, Attempt: 1}

var eventOperations = []operation{
	{name: "RegisterEventTypes", prepare: func(s *scene) work {
		s.startLog(sales)
		req := eventlog.RegisterEventTypes{EventStore: shop.EventStore, Types: []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}}
		return request((*store.Database).RegisterEventTypes, req, s.countMoreDefinitions)
	}},
	{name: "RegisterConstraints", prepare: func(s *scene) work {
		s.startLog(sales)
		return request((*store.Database).RegisterConstraints, uniqueSeats, s.countMoreDefinitions)
	}},
	{name: "AppendEvents", isCumulative: true, prepare: func(s *scene) work {
		return request((*store.Database).AppendEvents, sale(1), s.startLog(sales))
	}},
	{name: "AppendEvents to a new log", isCumulative: true, prepare: func(s *scene) work {
		must(s.db.RegisterEventTypes(s.ctx, saleType))
		return request((*store.Database).AppendEvents, sale(1), func() int {
			return len(must(s.books.ReadEvents(s.ctx, eventlog.ReadEvents{Sequence: sales})).Events)
		})
	}},
	{name: "AppendEvents under a constraint", prepare: func(s *scene) work {
		must(s.db.RegisterEventTypes(s.ctx, saleType))
		must(s.db.RegisterConstraints(s.ctx, uniqueSeats))
		return work{func(ctx context.Context, db *store.Database) error { return sellSeat(ctx, db, 1) }, s.startLog(sales)}
	}},
	// A build may be idle for 30 seconds, and the requests of the second pod fail as busy meanwhile.
	{name: "BuildIndex", isRunner: true, bound: 35 * time.Second, prepare: func(s *scene) work {
		countLater := s.startLog(sales)
		must(s.db.RegisterConstraints(s.ctx, uniqueSeats))
		return work{func(ctx context.Context, db *store.Database) error {
			must(db.Unwrap().(eventlog.Indexer).BuildIndex(ctx, sales))
			if sellSeat(ctx, db, 0) == nil {
				return nil // the books have a second event for the seat
			}
			return sellSeat(ctx, db, 1)
		}, func() int {
			events := must(s.books.ReadEvents(s.ctx, eventlog.ReadEvents{Sequence: sales})).Events
			if len(events) == 2 && string(events[1].Content) == string(events[0].Content) {
				check(fmt.Errorf("%w: a seat was sold twice", errWrongBooks))
			}
			return countLater()
		}}
	}},
	{name: "AppendWithReceipt", prepare: func(s *scene) work {
		req := receipt.AppendWithReceipt{AppendEvents: sale(1), Occurrence: "1", Effect: "sell"}
		return request((*store.Database).AppendWithReceipt, req, s.startLog(sales))
	}},
	{name: "RecordEffect", prepare: func(s *scene) work {
		key := receipt.Key{Namespace: namespace, Occurrence: s.claimJob().ID, Effect: "charge"}
		return request((*store.Database).RecordEffect, receipt.RecordEffect{Effect: receipt.Effect{Key: key, Epoch: 1}}, func() int {
			return len(must(s.books.ListReceipts(s.ctx, receipt.ListReceipts{Namespace: namespace, Occurrences: []string{key.Occurrence}})))
		})
	}},
	{name: "DropNamespace", prepare: func(s *scene) work {
		countLater := s.startLog(sales)
		s.recordJob()
		return request((*store.Database).DropNamespace, namespace, func() int { return -countLater() })
	}},
	{name: "ClaimObserver", prepare: func(s *scene) work {
		s.releaseObserver()
		claim := eventlog.ClaimObserver{Key: observerKey, Holder: "next", Lease: eventlog.MaxLease}
		return request((*store.Database).ClaimObserver, claim, func() int {
			return oneIf(must(s.books.ReadObserver(s.ctx, observerKey)).Holder == claim.Holder)
		})
	}},
	{name: "SaveObserver", prepare: func(s *scene) work {
		save := eventlog.SaveObserver{Key: observerKey, Fence: s.claimObserver().Fence, Next: 1, Lease: eventlog.MaxLease}
		return request((*store.Database).SaveObserver, save, s.cursor)
	}},
	{name: "ReplayObserver", prepare: func(s *scene) work {
		s.releaseObserver()
		replay := eventlog.ReplayObserver{Key: observerKey, Operator: operator}
		return request((*store.Database).ReplayObserver, replay, func() int { return 1 - s.cursor() })
	}},
	{name: "RetryPartition", prepare: func(s *scene) work {
		s.releaseObserver(failedCart)
		retry := eventlog.RetryPartition{Key: observerKey, Source: failedCart.Source, Operator: operator}
		return request((*store.Database).RetryPartition, retry, s.hasAct)
	}},
	{name: "ErasePartition", prepare: func(s *scene) work {
		s.releaseObserver(failedCart)
		return work{func(ctx context.Context, db *store.Database) error {
			return inspectorOf(db).ErasePartition(ctx, observerKey, failedCart.Source, operatorAct)
		}, s.hasAct}
	}},
	{name: "DropObserver", prepare: func(s *scene) work {
		s.releaseObserver()
		return work{func(ctx context.Context, db *store.Database) error {
			drop := eventlog.DropObserver{Key: observerKey, Operator: operator}
			return db.Unwrap().(eventlog.ObserverDropper).DropObserver(ctx, drop)
		}, s.countActs}
	}},
	{name: "RecordAct", isCumulative: true, prepare: func(s *scene) work {
		return command((*store.Database).RecordAct, operatorAct, s.countActs)
	}},
	{name: "SubjectKey", prepare: func(s *scene) work {
		stored := func() []byte { return must(keysOf(s.books).SubjectKey(s.ctx, "bob", false)) }
		var given sync.Map // the keys that the pods have got
		return work{func(ctx context.Context, db *store.Database) error {
			given.Store(string(must(keysOf(db).SubjectKey(ctx, "bob", true))), true)
			return nil
		}, func() (keys int) {
			if key := stored(); key != nil {
				given.Store(string(key), true)
			}
			for range given.Range {
				keys++
			}
			return keys
		}}
	}},
	{name: "DestroySubjectKey", prepare: func(s *scene) work {
		must(keysOf(s.db).SubjectKey(s.ctx, "bob", true))
		return work{
			func(ctx context.Context, db *store.Database) error { return keysOf(db).DestroySubjectKey(ctx, "bob") },
			func() int { return oneIf(must(keysOf(s.books).SubjectKey(s.ctx, "bob", false)) == nil) },
		}
	}},
	{name: "ConfirmKeyStore", prepare: func(s *scene) work {
		return work{func(ctx context.Context, db *store.Database) error {
			return engineOf(db).ConfirmKeyStore(ctx, countersign.ConfirmKeyStore{Keys: keysOf(db), Operator: operator})
		}, s.hasAct}
	}},
}

func (s *scene) countMoreDefinitions() int {
	return len(must(s.books.ReadDefinitions(s.ctx, shop.EventStore)).All) - 1
}

func keysOf(db *store.Database) countersign.KeyStore { return db.Unwrap().(countersign.KeyStore) }
