package frozen_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

const (
	order     = "order-1"
	effectID  = "ship"
	readModel = "sales"
)

var (
	payload    = durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
	endOrder   = durable.EndOwner{Owner: order, Operator: operator}
	checkpoint = projection.SaveCheckpoint{Projection: readModel, Owner: order, Checkpoint: proof.Checkpoint{Through: 1}}
	resolve    = relay.ResolveParked{Owner: order, EffectID: effectID, Operator: operator}
	relayClaim = relay.ClaimEffects{Relay: "r", Owners: 1, Lease: relay.MaxLease}
)

// commitAt returns the commit that gives the order its record at a position.
func commitAt(position uint64, effects ...durable.Intent) durable.Commit {
	return durable.Commit{
		Owner: order, Create: true, ExpectedPosition: position - 1, Inbox: durable.Inbox{ID: fmt.Sprint(position)},
		State: durable.Append(payload), Effects: effects,
	}
}

func (s *scene) placeOrder(effects ...durable.Intent) {
	must(s.db.CommitOwner(s.ctx, commitAt(1, effects...)))
}

func (s *scene) requestEffect() { s.placeOrder(durable.Intent{ID: effectID, Payload: payload}) }

func (s *scene) leaseEffect() relay.Lease {
	s.requestEffect()
	return only(s.db.ClaimEffects(s.ctx, relayClaim)).Lease
}

func (s *scene) parkEffect() {
	must(s.db.SettleEffects(s.ctx, relay.SettleEffects{Lease: s.leaseEffect(), Failed: effectID, Error: "no", Park: true}))
}

func only[T any](all []T, err error) T {
	if check(err); len(all) != 1 {
		check(fmt.Errorf("%d results instead of one", len(all)))
	}
	return all[0]
}

// loadOrder returns the zero image if the order does not exist.
func (s *scene) loadOrder() durable.Image {
	image, err := s.books.LoadOwner(s.ctx, durable.LoadOwner{Owner: order})
	if !errors.As(err, new(*durable.UnknownOwnerError)) {
		check(err)
	}
	return image
}

func (s *scene) countReceipts() int { return len(s.loadOrder().Receipts) }

// hasCheckpoint returns 1 if the read model has followed the order.
func (s *scene) hasCheckpoint() int {
	return oneIf(must(projection.Read(s.ctx, s.books, readModel, order)).Through == 1)
}

func readFeed(ctx context.Context, db *store.Database) (eventlog.Page, error) {
	return db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: projection.Feed()})
}

// moveOrder lets the feed list the order, and commits to the order again. The feed's next number is then 1.
func (s *scene) moveOrder() {
	s.placeOrder()
	must(readFeed(s.ctx, s.db))
	must(s.db.CommitOwner(s.ctx, commitAt(2)))
}

var ownerOperations = []operation{
	{name: "CreateOwner", prepare: func(s *scene) work {
		create := durable.CreateOwner{Owner: order, Mode: durable.EventHistory}
		return request((*store.Database).CreateOwner, create, func() int { return oneIf(s.loadOrder().Owner == order) })
	}},
	{name: "CommitOwner", prepare: func(s *scene) work {
		s.placeOrder()
		commit := commitAt(2, durable.Intent{ID: effectID, Payload: payload})
		return request((*store.Database).CommitOwner, commit, func() int { return len(s.loadOrder().History) - 1 })
	}},
	{name: "CommitOwner of a new owner", prepare: func(s *scene) work {
		return request((*store.Database).CommitOwner, commitAt(1), func() int { return len(s.loadOrder().History) })
	}},
	{name: "AdvanceFence", prepare: func(s *scene) work {
		s.placeOrder()
		advance := durable.AdvanceFence{Owner: order, Fence: 7}
		return request((*store.Database).AdvanceFence, advance, func() int { return oneIf(s.loadOrder().Fence == 7) })
	}},
	{name: "RecordReceipt", prepare: func(s *scene) work {
		s.requestEffect()
		applied := durable.TerminalReceipt{ID: "r", EffectID: effectID, Outcome: durable.Applied, Payload: payload}
		return request((*store.Database).RecordReceipt, durable.RecordReceipt{Owner: order, Receipt: applied}, s.countReceipts)
	}},
	{name: "SaveStateCheckpoint", prepare: func(s *scene) work {
		s.placeOrder()
		return work{func(ctx context.Context, db *store.Database) error {
			return engineOf(db).SaveStateCheckpoint(ctx, durable.StateCheckpoint{Owner: order, Position: 1, Data: []byte("1")})
		}, func() int { return oneIf(must(engineOf(s.books).ReadStateCheckpoint(s.ctx, order)).Position == 1) }}
	}},
	{name: "CloseOwner", prepare: func(s *scene) work {
		s.placeOrder()
		return request((*store.Database).CloseOwner, endOrder, func() int { return oneIf(s.loadOrder().Closed) })
	}},
	{name: "EraseOwner", prepare: func(s *scene) work {
		s.placeOrder()
		return request((*store.Database).EraseOwner, endOrder, func() int {
			return oneIf(must(s.books.ReadProgress(s.ctx, projection.ReadProgress{Projection: readModel, Owner: order})).Head.Erased)
		})
	}},
	// A read of the feed numbers the owners that have moved, so the pods count for themselves.
	{name: "reading the feed", prepare: func(s *scene) work {
		s.moveOrder()
		var numbered counter
		return work{func(ctx context.Context, db *store.Database) error {
			numbered.raiseTo(must(readFeed(ctx, db)).Tail - 1)
			return nil
		}, numbered.load}
	}},
	{name: "saving a cursor in the feed", prepare: func(s *scene) work {
		s.moveOrder()
		key := projection.Key(readModel)
		state := must(s.db.ClaimObserver(s.ctx, eventlog.ClaimObserver{Key: key, Holder: "h", Lease: eventlog.MaxLease}))
		return request((*store.Database).SaveObserver, eventlog.SaveObserver{Key: key, Fence: state.Fence, Next: 1}, func() int {
			return oneIf(must(s.books.ReadObserver(s.ctx, key)).Next == 1)
		})
	}},
	{name: "SaveCheckpoint", prepare: func(s *scene) work {
		s.placeOrder()
		return command((*store.Database).SaveCheckpoint, checkpoint, s.hasCheckpoint)
	}},
	{name: "DropProjection", prepare: func(s *scene) work {
		s.placeOrder()
		check(s.db.SaveCheckpoint(s.ctx, checkpoint))
		return command((*store.Database).DropProjection, readModel, func() int { return 1 - s.hasCheckpoint() })
	}},
	{name: "SendMessages", prepare: func(s *scene) work {
		send := func(ctx context.Context, db *store.Database, id string) error {
			return relay.Send(ctx, db, relay.Message{Kind: "sold", Key: "cart", ID: id, Payload: []byte("1")})
		}
		check(send(s.ctx, s.db, "1"))
		return work{
			func(ctx context.Context, db *store.Database) error { return send(ctx, db, "2") },
			func() int { return len(must(inspectorOf(s.books).ListSent(s.ctx))) - 1 },
		}
	}},
	{name: "ClaimEffects", prepare: func(s *scene) work {
		s.requestEffect()
		var leases counter
		return work{func(ctx context.Context, db *store.Database) error {
			leases.add(len(must(db.ClaimEffects(ctx, relayClaim))))
			return nil
		}, func() int { // the first pod can freeze after its commit, while it asks the standby
			return max(leases.load(), only(s.books.ListEffects(s.ctx, relay.ListEffects{Owner: order})).Attempts)
		}}
	}},
	{name: "SettleEffects", prepare: func(s *scene) work {
		settle := relay.SettleEffects{Lease: s.leaseEffect(), Results: []relay.Result{{EffectID: effectID, Outcome: durable.Applied}}}
		return request((*store.Database).SettleEffects, settle, s.countReceipts)
	}},
	{name: "RetryParked", prepare: func(s *scene) work {
		s.parkEffect()
		return request((*store.Database).RetryParked, resolve, s.countActs)
	}},
	{name: "SkipParked", prepare: func(s *scene) work {
		s.parkEffect()
		return request((*store.Database).SkipParked, resolve, s.countReceipts)
	}},
	{name: "WakeEffect", prepare: func(s *scene) work {
		must(s.db.SettleEffects(s.ctx, relay.SettleEffects{Lease: s.leaseEffect(), Failed: effectID, Error: "no", RetryAfter: time.Hour}))
		return work{func(ctx context.Context, db *store.Database) error {
			return db.WakeEffect(ctx, relay.WakeEffect{Owner: order, EffectID: effectID, Operator: operatorAct.Operator})
		}, s.hasAct}
	}},
	{name: "EraseOutboxMessage", covers: []string{"RejectEffects", "DeleteEffects"}, prepare: func(s *scene) work {
		for _, key := range []string{"a", "b"} {
			check(relay.Send(s.ctx, s.db, relay.Message{Kind: "sold", Key: key, ID: key, Payload: []byte("1")}))
		}
		var sent []inspect.EffectRef
		for _, effect := range must(inspectorOf(s.db).ListSent(s.ctx)) {
			sent = append(sent, inspect.EffectRef{Owner: effect.Owner, ID: effect.Effect.ID})
		}
		return work{func(ctx context.Context, db *store.Database) error {
			must(inspectorOf(db).RejectEffects(ctx, sent))
			check(inspectorOf(db).DeleteEffects(ctx, sent[1:]))
			return errorOf(inspectorOf(db).EraseOutboxMessage(ctx, sent[0].Owner, sent[0].ID, operatorAct))
		}, s.hasAct}
	}},
	{name: "EraseLabelled", prepare: func(s *scene) work {
		ctx := countersign.WithDataSubject(s.ctx, "bob")
		check(relay.Send(ctx, s.db, relay.Message{Kind: "sold", Key: "cart", ID: "1", Payload: []byte("1")}))
		labelled := only(inspectorOf(s.db).ListLabelled(s.ctx, datasubject.Of(ctx)))
		return work{do: func(ctx context.Context, db *store.Database) error {
			return errorOf(inspectorOf(db).EraseLabelled(ctx, labelled, operator, ""))
		}}
	}},
}

// A counter is for effects that only the pods see.
type counter struct {
	mu    sync.Mutex
	count int
}

func (c *counter) add(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count += n
}

func (c *counter) raiseTo(n uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count = max(c.count, int(n))
}

func (c *counter) load() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.count
}
