package ops

import (
	"context"
	"strconv"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/relay"
)

func effectItem(owner string, s relay.EffectStatus) Item {
	i := Item{
		Subject: countersign.NewSubject(countersign.EffectSubject, owner, s.Effect.ID), Title: s.Effect.Kind, State: statePending, Since: s.RequestedAt, Error: s.Error,
		Name: s.Effect.Kind, Attempts: s.Attempts,
	}
	if reserved.IsOwner(owner) {
		i.Title += " " + withKey(owner)
	}
	switch {
	case s.Receipt != nil:
		i.State = string(s.Receipt.Outcome)
		i.Since = s.ReceivedAt
	case !s.ParkedAt.IsZero():
		i.State = stateParked
		i.Since = s.ParkedAt
		i.Actions = []Action{Retry, Skip}
		i.Seen = mark(i.State, strconv.FormatInt(s.ParkedAt.UnixMicro(), 10))
	case s.Attempts > 0:
		i.Due = s.RetryAt
	default:
		i.Due = s.Effect.NotBefore
	}
	return i
}

// withKey describes the owner that carries messages of relay.Send.
func withKey(owner string) string {
	if key := reserved.KeyOf(owner); key != "" {
		return "with the key " + key
	}
	return "without a key"
}

// readEffect returns an effect, or an [*UnknownSubjectError].
func (l *look) readEffect(ctx context.Context, owner, id string) (relay.EffectStatus, error) {
	found, err := l.db.ListEffects(ctx, relay.ListEffects{Owner: owner, ID: id})
	if err != nil {
		return relay.EffectStatus{}, err
	}
	if len(found) == 0 || id == "" {
		return relay.EffectStatus{}, &UnknownSubjectError{Subject: countersign.NewSubject(countersign.EffectSubject, owner, id)}
	}
	return found[0], nil
}

func effectParts(_ context.Context, l *look, f Filter) ([]part, error) {
	if f.State == statePending || f.State == stateRetrying {
		return []part{{countersign.EffectSubject, func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
			effects, next, err := l.reader.ListEffects(ctx, inspect.ListEffects{Failed: f.State == stateRetrying, Limit: limit, After: after})
			for _, e := range effects {
				items = append(items, effectItem(e.Owner, e.EffectStatus))
			}
			return f.keep(items), next, err
		}}}, nil
	}
	return []part{{countersign.EffectSubject, func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
		page, err := l.db.ListParked(ctx, relay.ListParked{Limit: limit, After: after})
		for _, p := range page.Parked {
			items = append(items, effectItem(p.Owner, relay.EffectStatus{Effect: p.Effect, Error: p.Error, ParkedAt: p.ParkedAt}))
		}
		return f.keep(items), page.Next, err
	}}}, nil
}
