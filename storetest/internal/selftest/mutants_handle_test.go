package selftest

import (
	"bytes"
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// forgets returns a store that loses some data of every owner when a handle is opened.
func forgets(lose func(img *ownerImage)) fault {
	f := returns(func(b *broken, r durable.CreateOwner, _ *durable.Head, _ *error) {
		owners, _ := b.data.get("owners").([]string)
		b.data.put("owners", append(slices.Clone(owners), r.Owner))
	})
	f.opened = func(d *data) {
		owners, _ := d.get("owners").([]string)
		for _, owner := range owners {
			img, err := memory.Open(d.medium).LoadOwner(context.Background(), durable.LoadOwner{Owner: owner})
			if err == nil {
				lose(&img)
				_ = d.medium.Plant(img)
			}
		}
	}
	return f
}

// caches returns a store that keeps the results of one type of request, and returns them again as long
// as the data has not changed.
func caches[R any]() fault {
	type entry struct {
		value any
		was   string
	}
	return instead(func(_ context.Context, b *broken, r R, next func(R) (any, error)) (any, error) {
		v, err := next(r)
		key := "cached " + model.Describe(r)
		if known, ok := b.data.get(key).(entry); ok && err == nil && known.was == deep.Text(v) {
			return known.value, nil
		}
		b.data.put(key, entry{v, deep.Text(v)})
		return v, err
	})
}

var handleMutants = []mutant{
	// Memory that the store shares with its caller.
	{"keeps the payloads that it was given", inOwners, returns(func(b *broken, c commit, _ *committed, _ *error) {
		for _, e := range c.Effects {
			b.data.put(c.Owner+" given "+e.ID, e.Payload.Bytes)
		}
	}).and(returns(func(b *broken, r durable.LoadOwner, img *ownerImage, _ *error) {
		for i, e := range img.Outbox {
			if p, ok := b.data.get(r.Owner + " given " + e.ID).([]byte); ok && len(p) == len(e.Payload.Bytes) {
				img.Outbox[i].Payload.Bytes = p
			}
		}
	}))},
	{"changes the request that it was given", inOwners, instead(func(_ context.Context, _ *broken, c commit, next func(commit) (any, error)) (any, error) {
		slices.Reverse(c.Effects)
		return next(c)
	})},
	{"changes the tags that it was given", inEvents, instead(func(_ context.Context, _ *broken, r appending, next func(appending) (any, error)) (any, error) {
		for _, e := range r.Events {
			slices.Reverse(e.Tags)
		}
		return next(r)
	})},
	{"returns images from a cache", inOwners, caches[durable.LoadOwner]()},
	{"uses the memory of a result again", inOwners, fault{call: func(ctx context.Context, b *broken, req any, next next) (any, error) {
		if last := b.data.get("last result"); last != nil {
			deep.Scribble(last)
		}
		v, err := next(ctx, req)
		b.data.put("last result", v)
		return v, err
	}}},
	{"returns events from a cache", inEvents, caches[eventlog.ReadEvents]()},
	{"returns receipts from a cache", inEvents, caches[receipt.ListReceipts]()},
	{"returns definitions from a cache", inEvents, caches[model.ReadDefinitions]()},
	{"cuts payloads from one piece of memory", inOwners, shows(func(img *ownerImage) {
		var all []byte
		for _, e := range img.Outbox {
			all = append(all, e.Payload.Bytes...)
		}
		for i := range img.Outbox {
			n := len(img.Outbox[i].Payload.Bytes)
			img.Outbox[i].Payload.Bytes, all = all[:n], all[n:]
		}
	})},

	// Contexts.
	{"ignores a context that has ended", inCalls, fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) {
		return next(context.WithoutCancel(orBackground(ctx)), req)
	}}},
	{"returns the context's error as it is", inCalls, fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) {
		if ctx != nil && ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return next(ctx, req)
	}}},
	{"returns the context's cause instead of its error", inCalls, fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) {
		if ctx != nil && ctx.Err() != nil {
			return nil, &store.NotTakenError{Err: context.Cause(ctx)}
		}
		return next(ctx, req)
	}}},
	{"takes a failed read for an unknown owner", "handle/context_that_ends_during_a_call", returns(func(_ *broken, r durable.LoadOwner, _ *durable.Image, err *error) {
		if errors.Is(*err, context.Canceled) {
			*err = &durable.UnknownOwnerError{Owner: r.Owner}
		}
	})},
	{"takes no context for any", inCalls, sendsWith(orBackground)},
	{"says that nothing was written after it was", "handle/context_that_ends_during_a_call", returnsWith(func(ctx context.Context, err error) error {
		pause()
		if ctx != nil && ctx.Err() != nil && err == nil {
			return &store.NotTakenError{Err: ctx.Err()}
		}
		return err
	})},
	{"looks at the context once, and then waits without it", "transactions/of_others_are_waited_for_until_the_context_ends", fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) {
		if err := store.CheckContext(ctx); err != nil {
			return nil, err
		}
		busy := &store.BusyError{Waited: 200 * time.Millisecond}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), busy.Waited)
		defer cancel()
		v, err := next(ctx, req)
		if errors.Is(err, context.DeadlineExceeded) {
			return nil, busy
		}
		return v, err
	}}},

	// Handles.
	{"loses receipts when it is opened", inOwners, forgets(func(img *ownerImage) { img.Receipts = nil })},
	{"loses the fence when it is opened", inNumbers, forgets(func(img *ownerImage) { img.Fence = min(img.Fence, sample.FirstFence) })},
	{"a closed handle goes on", inCalls, fault{closes: func(*broken) error { return nil }}},
	{"a closed handle returns the driver's error", inCalls, returnsWith(func(_ context.Context, err error) error {
		if errors.Is(err, store.ErrClosed) {
			return errDriver
		}
		return err
	})},
	{"lets running callers go on when it is closed", closesMidway, fault{closes: func(*broken) error { return nil }}},
	{"leaves a goroutine behind when it is closed", closesMidway, fault{closes: func(b *broken) error {
		go func() { <-b.data.ended.Done() }()
		return b.handle.Close()
	}}},
	{"leaves a file open when it is closed", closesMidway, fault{closes: func(b *broken) error {
		f, err := os.Open(os.DevNull)
		context.AfterFunc(b.data.ended, func() { _ = f.Close() })
		return errors.Join(err, b.handle.Close())
	}}},
	{"waits for events when it is closed", closesMidway, instead(func(_ context.Context, _ *broken, r eventlog.AwaitEvents, next func(eventlog.AwaitEvents) (any, error)) (any, error) {
		v, err := next(r)
		if errors.Is(err, store.ErrClosed) {
			return nil, nil
		}
		return v, err
	})},
	{"can be closed once", inCalls, fault{closes: func(b *broken) error {
		if b.local.Swap(true) != nil {
			return errDriver
		}
		return b.handle.Close()
	}}},
	{"says that it was closed after it has committed", closesMidway, instead(func(ctx context.Context, b *broken, c commit, next func(commit) (any, error)) (any, error) {
		res, err := next(c)
		pause()
		if err == nil && errors.Is(b.handle.Atomically(ctx, func(context.Context, store.Backend) error { return nil }), store.ErrClosed) {
			return nil, store.ErrClosed
		}
		return res, err
	})},
	{"each handle has its own events", "concurrency/events_are_linearizable", returns(func(b *broken, r eventlog.ReadEvents, page *eventlog.Page, _ *error) {
		known, _ := b.local.Load().(eventlog.Page)
		if b.local.Store(deep.Clone(*page)); len(known.Events) > 0 && known.Events[0].Source == "a" && r.From == 0 {
			*page = known
		}
	})},
}

func orBackground(ctx context.Context) context.Context {
	if ctx == nil {
		return context.Background()
	}
	return ctx
}

// sendsWith returns a fault that sends requests with another context.
func sendsWith(other func(context.Context) context.Context) fault {
	return fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) { return next(other(ctx), req) }}
}

// returnsWith returns a fault that returns other errors.
func returnsWith(change func(ctx context.Context, err error) error) fault {
	return fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) {
		v, err := next(ctx, req)
		if err = change(ctx, err); err != nil {
			return nil, err
		}
		return v, nil
	}}
}

// racy returns a commit that is checked with data that may be old when it is written.
func racy(change func(c *commit, before, now durable.Head)) fault {
	return sends(func(b *broken, c *commit) {
		before := b.image(c.Owner).Head
		pause()
		if now := b.image(c.Owner).Head; now.Owner != "" && isValid(*c) {
			change(c, before, now)
		}
	})
}

const (
	raceOwners = "concurrency/owners_are_linearizable"
	raceEvents = "concurrency/events_are_linearizable"
)

var raceMutants = []mutant{
	{"creates without a lock", raceOwners, instead(func(_ context.Context, b *broken, r durable.CreateOwner, next func(durable.CreateOwner) (any, error)) (any, error) {
		if b.image(r.Owner).Owner != "" || b.outside != nil {
			return next(r)
		}
		pause()
		head := durable.Head{Owner: r.Owner, Mode: r.Mode, Fence: r.Fence}
		return head, b.data.medium.Plant(ownerImage{Head: head})
	})},
	{"checks the position without a lock", raceOwners, racy(func(c *commit, before, now durable.Head) {
		if c.ExpectedPosition == before.Position {
			c.ExpectedPosition = now.Position
		}
	})},
	{"checks the fence without a lock", raceOwners, racy(func(c *commit, before, now durable.Head) {
		if c.Fence == before.Fence {
			c.Fence = now.Fence
		}
	})},
	{"advances the fence without a lock", raceOwners, instead(func(_ context.Context, b *broken, r durable.AdvanceFence, next func(durable.AdvanceFence) (any, error)) (any, error) {
		if img := b.image(r.Owner); img.Owner == "" || r.Fence <= img.Fence || b.outside != nil {
			return next(r)
		}
		pause()
		var head durable.Head
		b.edit(r.Owner, func(img *ownerImage) { img.Fence = r.Fence; head = img.Head })
		return head, nil
	})},
	{"records receipts without a lock", raceOwners, instead(func(_ context.Context, b *broken, r recording, next func(recording) (any, error)) (any, error) {
		img, m := b.image(r.Owner), model.New(suite.NewClock())
		m.Owners[r.Owner] = &img
		if plan, err := ownerrules.DecideReceipt(m.Slice(r.Owner), r); err != nil || plan.Duplicate || b.outside != nil {
			return next(r)
		}
		pause()
		var res recorded
		var err error
		recordAnyway(b, r, &res, &err)
		return res, err
	})},
	{"a commit under way is a duplicate of any", raceOwners, instead(func(_ context.Context, b *broken, c commit, next func(commit) (any, error)) (any, error) {
		key := "under way " + c.Owner + c.Inbox.ID
		b.data.Lock()
		underWay := b.data.kept[key] != nil
		b.data.kept[key] = true
		b.data.Unlock()
		if underWay {
			return committed{Through: c.ExpectedPosition + 1, Duplicate: true}, nil
		}
		pause()
		defer b.data.put(key, nil)
		return next(c)
	})},
	{"reads an image in two parts", raceOwners, instead(func(_ context.Context, _ *broken, r durable.LoadOwner, next func(durable.LoadOwner) (any, error)) (any, error) {
		first, err := next(r)
		pause()
		later, _ := next(r)
		if img, ok := first.(ownerImage); ok && err == nil {
			img.Outbox, img.Pending = later.(ownerImage).Outbox, later.(ownerImage).Pending
			return img, nil
		}
		return first, err
	})},
	{"looks for a receipt, and then writes", raceEvents, instead(func(ctx context.Context, b *broken, r withReceipt, next func(withReceipt) (any, error)) (any, error) {
		if _, err := b.Backend.ReadReceipt(ctx, r.Key()); err == nil {
			return next(r)
		}
		pause()
		return noReceipt(ctx, b, r)
	})},
	{"looks for a value, and then writes", raceEvents, instead(func(ctx context.Context, b *broken, r appending, next func(appending) (any, error)) (any, error) {
		before := dry(ctx, b, r)
		pause()
		a, err := next(r)
		if before == nil && model.Is[*eventlog.ViolationsError](err) {
			return next(appending{Sequence: r.Sequence, Events: sample.Notes(len(r.Events))})
		}
		return a, err
	})},
	{"looks at the scopes, and then writes", raceEvents, instead(func(ctx context.Context, b *broken, r appending, next func(appending) (any, error)) (any, error) {
		if err := dry(ctx, b, r); err != nil {
			return nil, err
		}
		pause()
		r.Scopes = nil
		return next(r)
	})},
	{"takes the next number before it writes", raceEvents, instead(func(ctx context.Context, b *broken, r appending, next func(appending) (any, error)) (any, error) {
		tail, _ := b.Backend.ReadTail(ctx, eventlog.ReadTail{Sequence: r.Sequence})
		pause()
		v, err := next(r)
		if a, ok := v.(eventlog.Appended); ok && a.Count > 0 {
			a.First, a.Last = tail.Next, tail.Next+uint64(a.Count)-1
			return a, err
		}
		return v, err
	})},
}

// commitsAnyway commits what the body of a transaction wrote before its error.
func commitsAnyway(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
	var failed error
	err := b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		failed = body(ctx, b.within(tx))
		return nil
	})
	if failed != nil {
		return failed
	}
	return err
}

// inside returns a fault that changes results of commits inside of transactions.
func inside(change func(b *broken, res *committed, err error)) fault {
	return returns(func(b *broken, _ commit, res *committed, err *error) {
		if b.outside != nil {
			change(b, res, *err)
		}
	})
}

var transactionMutants = []mutant{
	{"commits although the body has failed", inTransactions + " fixtures/atomic_crash_boundary once/answers_come_back_byte_by_byte", fault{atomically: commitsAnyway}},
	{"hides the body's error in a text", inTransactions, fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		if err := b.handle.Atomically(ctx, body); err != nil {
			return errors.New("transaction: " + err.Error())
		}
		return nil
	}}},
	{"commits although the body has panicked", "transactions/are_rolled_back_by_a_panic", fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		var panicked any
		err := b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
			defer func() { panicked = recover() }()
			return body(ctx, tx)
		})
		if panicked != nil {
			panic(panicked)
		}
		return err
	}}},
	{"writes in autocommit after a rollback", "transactions/write_nothing_after_their_end", fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		var in *broken
		err := b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
			in = b.within(tx)
			return body(ctx, in)
		})
		if err != nil && in != nil {
			in.Backend = b.Backend
		}
		return err
	}}},
	{"commits after the end of the context", "transactions/write_nothing_after_their_end", fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		return b.handle.Atomically(context.WithoutCancel(ctx), body)
	}}},
	{"results inside are settled at once", inTransactions, inside(func(_ *broken, res *committed, _ error) { res.Settlement = nil })},
	{"results inside are never settled", inTransactions, inside(func(_ *broken, res *committed, err error) {
		if err == nil {
			res.Settlement = &countersign.Settlement{}
		}
	})},
	{"a refusal inside turns the commit into a rollback", inTransactions, func() fault {
		f := inside(func(b *broken, _ *committed, err error) {
			if err != nil {
				b.data.put("refused", true)
			}
		})
		f.atomically = func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
			b.data.put("refused", nil)
			err := b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
				err := body(ctx, b.within(tx))
				if b.data.get("refused") != nil && err == nil {
					return errDriver
				}
				return err
			})
			if errors.Is(err, errDriver) {
				return nil
			}
			return err
		}
		return f
	}()},
	{"reads inside do not see the transaction", inTransactions, instead(func(ctx context.Context, b *broken, r durable.ReadPending, _ func(durable.ReadPending) (any, error)) (any, error) {
		return b.handle.ReadPending(ctx, r)
	})},
	{"writes before the commit", "transactions/show_nothing_before_the_commit concurrency/transactions_are_linearizable", fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		return body(ctx, b.within(b.handle))
	}}},
	{"a transaction goes on after its end", inCalls, instead(func(ctx context.Context, b *broken, r durable.LoadOwner, next func(durable.LoadOwner) (any, error)) (any, error) {
		img, err := next(r)
		if errors.Is(err, store.ErrTxDone) {
			return b.handle.LoadOwner(ctx, r)
		}
		return img, err
	})},
	{"a call from inside waits for its own transaction", "transactions/do_not_wait_for_themselves", returnsWith(func(_ context.Context, err error) error {
		if errors.Is(err, store.ErrNestedTransaction) {
			return &store.BusyError{Waited: memory.BusyTimeout} // as it would after that time
		}
		return err
	})},
	{"says that nothing was written when the answer to a commit is lost", "transactions/say_what_became_of_their_commit", fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		err := b.handle.Atomically(ctx, body)
		if errors.Is(err, countersign.ErrUnknownOutcome) {
			return &store.UnavailableError{Reason: "the commit has failed", Err: errors.Unwrap(err)}
		}
		return err
	}}},
	{"repeats a transaction when the answer to its commit is lost", "transactions/say_what_became_of_their_commit", fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		err := b.handle.Atomically(ctx, body)
		if errors.Is(err, countersign.ErrUnknownOutcome) {
			return b.handle.Atomically(ctx, body)
		}
		return err
	}}},
	{"takes a failed read for a missing owner", "transactions/say_what_became_of_their_commit", instead(func(_ context.Context, _ *broken, r durable.LoadOwner, next func(durable.LoadOwner) (any, error)) (any, error) {
		result, err := next(r)
		if model.Is[*store.UnavailableError](err) {
			return result, &durable.UnknownOwnerError{Owner: r.Owner}
		}
		return result, err
	})},
	{"begins with a context that has ended", inCalls, fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		return b.handle.Atomically(context.WithoutCancel(orBackground(ctx)), body)
	}}},
}

const (
	handlesOnce  = "once/each_message_is_handled_once"
	storesAnswer = "once/answers_come_back_byte_by_byte"
	deliversOnce = "once/concurrent_deliveries_get_one_answer"
)

// records returns a fault that changes records of answers before they are stored.
func records(change func(r *once.Record)) fault {
	return sends(func(_ *broken, r *once.Record) { change(r) })
}

var onceMutants = []mutant{
	{"forgets answers", handlesOnce + " " + storesAnswer + " " + deliversOnce, instead(func(context.Context, *broken, once.Key, func(once.Key) (any, error)) (any, error) { return nil, nil })},
	{"joins handler and message id", handlesOnce, sends(func(_ *broken, k *once.Key) { k.Handler, k.ID = "joined", k.Handler+"/"+k.ID }).and(records(func(r *once.Record) {
		r.Handler, r.ID = "joined", r.Handler+"/"+r.ID
	}))},
	{"ignores the body of a message", handlesOnce, instead(func(_ context.Context, _ *broken, k once.Key, next func(once.Key) (any, error)) (any, error) {
		v, err := next(k)
		if r, _ := v.(*once.Record); r != nil {
			r.Key = k
		}
		return v, err
	})},
	{"takes a refusal for an answer", handlesOnce, records(func(r *once.Record) { r.Refused = false })},
	{"keeps an answer as text", storesAnswer, records(func(r *once.Record) { r.Answer = bytes.ToValidUTF8(r.Answer, []byte("?")) })},
	{"truncates answers", storesAnswer, records(func(r *once.Record) { r.Answer = r.Answer[:min(len(r.Answer), once.MaxAnswerBytes)] })},
	{"accepts any message id", storesAnswer, sends(func(_ *broken, k *once.Key) { k.ID = strings.ToValidUTF8(k.ID, "?") })},
	{"records an answer outside of the transaction", storesAnswer, instead(func(_ context.Context, b *broken, r once.Record, _ func(once.Record) (any, error)) (any, error) {
		b.data.put("answer "+r.Handler+r.ID, deep.Clone(r))
		return nil, nil
	}).and(instead(func(_ context.Context, b *broken, k once.Key, _ func(once.Key) (any, error)) (any, error) {
		if r, ok := b.data.get("answer " + k.Handler + k.ID).(once.Record); ok {
			return &r, nil
		}
		return nil, nil
	}))},
}

const (
	lostRequest  = "wire/each_message_of_a_request_lost"
	lostInTx     = "wire/each_message_of_a_transaction_lost"
	lostHandled  = "wire/each_message_of_a_handled_message_lost"
	networkDown  = "wire/network_that_goes_down"
	wireAtRandom = "wire/faults_at_random"
	silence      = "wire/silent_network_ends_with_the_context"
)

var wireMutants = []mutant{
	{"takes a lost reply for a failure", lostRequest + " " + wireAtRandom, fault{wire: wireFault{surelyNot: true}}},
	{"takes a lost reply to a transaction's commit for a failure", lostInTx + " " + lostHandled, fault{wire: wireFault{surelyNot: true, inTx: true}}},
	{"takes a lost commit for done", lostRequest + " " + lostInTx + " " + networkDown + " " + wireAtRandom, fault{wire: wireFault{surely: true}}},
	{"reports a conflict after a lost reply", lostRequest + " " + lostInTx + " " + networkDown + " " + wireAtRandom, fault{wire: wireFault{mute: true}}},
	{"forgets a request that was lost inside a transaction", lostInTx, fault{wire: wireFault{forgets: true}}},
	{"settles results before it knows the outcome", lostInTx, fault{wire: wireFault{settles: true}}},
	{"does not know the outcome of another request", lostRequest + " " + lostInTx + " " + networkDown, fault{wire: wireFault{elsewhere: true}}},
	{"takes the end of a context for the end of the commit", networkDown, fault{wire: wireFault{contextNot: true, blind: true}}},
	{"waits for the server whatever the context says", silence, fault{wire: wireFault{blind: true}}},
	{"has a harness that kills nothing", "kill/acknowledged_requests_survive_the_server", fault{immune: true}},
	{"loses the last commit with the server", "kill/acknowledged_requests_survive_the_server", func() fault {
		f := forgets(func(img *ownerImage) {
			if n := len(img.History); n > 0 {
				img.History, img.Position = img.History[:n-1], img.Position-1
			}
		})
		f.killed, f.opened = f.opened, nil
		return f
	}()},
	{"says that nothing was written while its server is killed", "kill/callers_under_load_learn_the_truth", func() fault {
		var kills atomic.Int64
		f := instead(func(_ context.Context, _ *broken, c commit, next func(commit) (any, error)) (any, error) {
			before := kills.Load()
			res, err := next(c)
			pause()
			if err == nil && kills.Load() != before {
				return nil, errNotSent
			}
			return res, err
		})
		f.killed = func(*data) { kills.Add(1) }
		return f
	}()},
}
