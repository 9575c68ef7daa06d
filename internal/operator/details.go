package operator

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign"
)

// Details receive what the engine knows about a backlog beyond the result of ReadQueue, ReadBacklog or ListObservers. Like a survey, they
// travel in the context, so that they pass through users' wrappers. A nil *Details takes nothing. They are safe for concurrent use.
type Details struct {
	mu      sync.Mutex
	now     time.Time
	details map[any]Detail
}

// A Detail is about one trigger, kind of effects or observer.
type Detail struct {
	Later  int                 // jobs or timers whose time has not come
	Next   time.Time           // when the first of them is due
	Since  time.Time           // of an observer: when its oldest event could first have been handled
	Oldest countersign.Subject // the record that has waited longest
	IsHeld bool                // of an observer: a runner has a lease that has not ended
	IsCut  bool                // there is more than was counted

	Held, HeldLater int // of a trigger: its held jobs, and how many of them are among Later
}

type detailsKey struct{}

// WithDetails returns the context for one request, and its details.
func WithDetails(ctx context.Context) (context.Context, *Details) {
	d := &Details{details: map[any]Detail{}}
	return context.WithValue(ctx, detailsKey{}, d), d
}

// DetailsOf returns nil unless ctx comes from [WithDetails].
func DetailsOf(ctx context.Context) *Details {
	d, _ := ctx.Value(detailsKey{}).(*Details)
	return d
}

// Set keeps the detail of a trigger or a kind of effects under its name, and that of an observer under its key.
func (d *Details) Set(key any, detail Detail) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.details[key] = detail
}

// Get returns what was set, and whether the store has set it.
func (d *Details) Get(key any) (Detail, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	detail, ok := d.details[key]
	return detail, ok
}

// Names returns the keys that are names, in no order.
func (d *Details) Names() (names []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for key := range d.details {
		if name, ok := key.(string); ok {
			names = append(names, name)
		}
	}
	return names
}

// SetNow keeps the store's time.
func (d *Details) SetNow(now time.Time) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.now = now
}

// Now returns the store's time, or zero if the store has not told it.
func (d *Details) Now() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.now
}

type roughKey struct{}

// WithRoughCounts lets ReadQueue stop counting early if many triggers have many jobs. Their details then say IsCut.
func WithRoughCounts(ctx context.Context) context.Context {
	return context.WithValue(ctx, roughKey{}, true)
}

// HasRoughCounts reports whether ctx comes from [WithRoughCounts].
func HasRoughCounts(ctx context.Context) bool { return ctx.Value(roughKey{}) != nil }

type repairKey struct{}

// WithRepair lets ListEvidence correct the index of waiting deliveries for the records that it reads. Older releases don't maintain it.
func WithRepair(ctx context.Context) context.Context {
	return context.WithValue(ctx, repairKey{}, true)
}

// MayRepair reports whether ctx comes from [WithRepair].
func MayRepair(ctx context.Context) bool { return ctx.Value(repairKey{}) != nil }
