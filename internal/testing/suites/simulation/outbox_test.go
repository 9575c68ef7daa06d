package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
)

const (
	sendsPerProcess = 3
	messageKind     = "announcement"
)

var messageKeys = []string{"a", "b", ""}

// An outbox is the part of a history in which transactions send messages, while retention deletes the owners of idle keys.
// The broker must get exactly those that were committed, and those of a key in the order of their commits.
type outbox struct {
	mu        sync.Mutex
	sends     [processes]int      // that each process knows to be committed
	committed map[string][]string // payloads by key
	received  map[string][]string // likewise, without repetitions
	ids       map[string]string   // the payload of each publication's id
}

func newOutbox() *outbox {
	return &outbox{committed: map[string][]string{}, received: map[string][]string{}, ids: map[string]string{}}
}

func (w *world) hasOutbox() bool { return w.seed%8 == 4 && !w.serves() }

func (o *outbox) change(f func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f()
}

// runOutbox starts the sender of a process, and in one process retention.
func (w *world) runOutbox(ctx context.Context, wg *sync.WaitGroup, p *process, number int) {
	sending := w.named(ctx, p.name+" sender")
	wg.Go(func() { w.send(sending, p, number) })
	if number > 0 {
		return
	}
	pruning := w.named(ctx, p.name+" message retention")
	wg.Go(func() { w.pruneMessages(pruning, p) })
}

func (w *world) send(ctx context.Context, p *process, number int) {
	o := w.outbox
	for attempt := 0; ctx.Err() == nil && !p.network.isDead(); attempt++ {
		var done int
		o.change(func() { done = o.sends[number] })
		if done == sendsPerProcess {
			return
		}
		time.Sleep(time.Duration(w.roll(p.name+" sender", int(lease/4))))
		key := messageKeys[(number+done)%len(messageKeys)]
		text := fmt.Sprint(p.name, " attempt ", attempt)
		err := p.InTx(ctx, func(ctx context.Context, tx *userTx) error {
			tx.write(func() { o.change(func() { o.committed[key] = append(o.committed[key], text) }) })
			origin := originOf(text)
			m := relay.Message{Kind: messageKind, Key: key, ID: text, Payload: []byte(text), Tenant: origin.Tenant}
			return relay.Send(countersign.WithCause(ctx, origin.Cause), tx, m)
		})
		if err == nil {
			o.change(func() { o.sends[number]++ })
		}
	}
}

// originOf returns the origin with which a message is sent. No two messages have the same.
func originOf(id string) relay.Origin {
	return relay.Origin{Cause: countersign.NewSubject(countersign.MessageSubject, "send", id), Tenant: "tenant of " + id, IsKnown: true}
}

// checkOrigins checks the messages that retention has left.
func (w *world) checkOrigins(ctx context.Context, db relay.Operations) {
	for _, key := range messageKeys {
		stored, err := db.ListEffects(ctx, relay.ListEffects{Owner: relay.OwnerOfKey(key)})
		if err != nil {
			w.fail("the messages with the key %q can't be read: %v", key, err)
		}
		for _, m := range stored {
			if m.Origin != originOf(m.Effect.ID) {
				w.fail("message %q has the origin %+v", m.Effect.ID, m.Origin)
			}
		}
	}
}

func (w *world) pruneMessages(ctx context.Context, p *process) {
	for range 3 {
		if runner.Sleep(ctx, lease/4) != nil {
			return
		}
		_, _ = retention.PruneAll(ctx, p, retention.Policy{Effects: time.Millisecond}, nil) // it meets faults
	}
}

// receiveMessage is a broker that drops repetitions. Its first answer to some messages is lost.
func (w *world) receiveMessage(p relay.Publication) error {
	o := w.outbox
	o.mu.Lock()
	defer o.mu.Unlock()
	text := string(p.Effect.Payload.Bytes)
	if first, isRepeated := o.ids[p.ID]; isRepeated {
		if first != text {
			w.fail("messages %q and %q have the same id", first, text)
		}
		return nil
	}
	o.ids[p.ID] = text
	o.received[p.Key()] = append(o.received[p.Key()], text)
	if len(o.ids)%3 == 0 {
		return errors.New("the answer is lost")
	}
	return nil
}

// reverseMessages reverses the rows that a read of one key's messages has found. It leaves other effects alone.
func reverseMessages(r *driver.Read) {
	if r.LookUps.Len() != 1 || !slices.Contains(r.Found.Values, any(messageKind)) {
		return
	}
	rows := slices.Collect(slices.Chunk(r.Found.Values, r.Found.Width))
	slices.Reverse(rows)
	r.Found.Values = slices.Concat(rows...)
}

// unfinishedOutbox says what is still to do, or returns "".
func (w *world) unfinishedOutbox() string {
	o := w.outbox
	o.mu.Lock()
	defer o.mu.Unlock()
	if slices.Min(o.sends[:]) < sendsPerProcess {
		return "messages are still to be sent"
	}
	slices.Sort(o.committed[""]) // they have no order
	slices.Sort(o.received[""])
	for _, key := range messageKeys {
		if !slices.Equal(o.received[key], o.committed[key]) {
			return fmt.Sprintf("for key %q the broker has %q, and %q were committed", key, o.received[key], o.committed[key])
		}
	}
	return ""
}
