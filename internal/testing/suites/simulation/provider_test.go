package simulation

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/countersign/countersign/ack"
)

// providerWindow is how long the provider recognises an idempotency key.
const providerWindow = day

var (
	errTimeout         = errors.New("timeout")
	errTooManyRequests = errors.New("429")
)

// A provider is the external system that charges for orders.
type provider struct {
	world *world

	mu   sync.Mutex
	keys map[string]time.Time // idempotency keys, with the time of their charge
}

// call is a handler's call to the provider. It maps the answers as the guide does.
func (pr *provider) call(ctx context.Context, from *process, a *ack.Attempt) (ack.Evidence, error) {
	w := pr.world
	switch {
	case ctx.Err() != nil || from.network.isDead():
		return ack.Evidence{}, ack.NotReached(errLost)
	case w.goesWrong(a.Key, 4):
		w.show("the provider answers 429 for %s", a.Key)
		return ack.Evidence{}, ack.NotDone(errTooManyRequests)
	case w.goesWrong(a.Key, 5):
		w.show("the call for %s is lost", a.Key)
		return ack.Evidence{}, errTimeout
	}
	pr.charge(w.orders[a.Key], a.ProviderKey)
	switch {
	case w.goesWrong(a.Key, 3):
		w.show("the provider's answer for %s is lost", a.Key)
		return ack.Evidence{}, errTimeout
	case w.goesWrong(a.Key, 6):
		time.Sleep(pause) // the evidence comes after the lease has ended
	}
	return ack.Evidence{ID: "charge of " + a.Key}, nil
}

func (pr *provider) charge(o *order, key string) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	if key != "" && time.Since(pr.keys[key]) < providerWindow {
		return
	}
	pr.keys[key] = time.Now()
	pr.world.countEffect(o)
}

func (pr *provider) lookUp(_ context.Context, r ack.Record) (ack.Finding, error) {
	o := pr.world.orderOfRecord(r.Key)
	switch {
	case pr.world.goesWrong(o.key, 2):
		return ack.Finding{}, errTimeout
	case o.effects.Load() == 0:
		return ack.Finding{Absent: true}, nil
	}
	return ack.Finding{Evidence: "charge of " + o.key}, nil
}

// search is a look-up in an index that lags. It can miss a charge, and never says that there is none.
func (pr *provider) search(ctx context.Context, r ack.Record) (ack.Finding, error) {
	finding, err := pr.lookUp(ctx, r)
	if finding.Absent || pr.world.goesWrong(r.Key, 2) {
		return ack.Finding{}, err
	}
	return finding, err
}
