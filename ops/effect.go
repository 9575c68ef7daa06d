package ops

import (
	"context"
	"fmt"
	"strconv"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port"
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
		if s.IsDelayed {
			i.Actions = []Action{Run}
			i.Seen = seenOfDelayedEffect()
			i.Wait = string(jobwait.Retrying)
			i.Note = "It is tried again by itself. Send it now (run) to end the delay."
		}
	default:
		i.Due = s.Effect.NotBefore
	}
	return i
}

// seenOfDelayedEffect is the same after each failure. Its only action is [Run], for which another failure changes nothing.
func seenOfDelayedEffect() string { return mark(statePending, string(jobwait.Retrying)) }

// effectItems returns effects as items. Of each one that has failed, the note says how many wait behind it.
func (l *look) effectItems(ctx context.Context, effects []inspect.Effect) ([]Item, error) {
	items := make([]Item, len(effects))
	var failed []inspect.Effect
	var indexes []int // of failed, in items
	for n, e := range effects {
		items[n] = effectItem(e.Owner, e.EffectStatus)
		isAlone := reserved.IsOwner(e.Owner) && reserved.KeyOf(e.Owner) == ""
		if items[n].State == statePending && e.Error != "" && !isAlone {
			failed = append(failed, e)
			indexes = append(indexes, n)
		}
	}
	if len(failed) == 0 || l.port == nil {
		return items, nil
	}
	counts, err := l.port.CountBehind(ctx, failed)
	for n, behind := range counts {
		items[indexes[n]].addNote(behindNote(behind))
	}
	return items, err
}

func behindNote(behind inspect.Behind) string {
	switch {
	case behind.AtLeast:
		return fmt.Sprintf("At least %d more messages wait behind it.", behind.Count)
	case behind.Count == 0:
		return ""
	case behind.Count == 1:
		return "1 more message waits behind it."
	}
	return fmt.Sprintf("%d more messages wait behind it.", behind.Count)
}

// sendNow ends the delay of an effect whose last attempt has failed. Like a job, one that is due already needs nothing.
func sendNow(ctx context.Context, l *look, d Decision, names []string) error {
	owner, id := names[0], names[1]
	subject := countersign.NewSubject(countersign.EffectSubject, owner, id) // the decision can spell it in another way
	p, err := inspect.ReachOutbox(ctx, l.db, owner, id)
	if port.IsHidden(err) {
		err = unsupported(l.db, "ending the delay of an outbox message")
	}
	if err != nil {
		return err
	}
	result, err := p.EndEffectDelay(ctx, owner, id, audit.Act{Operator: d.Operator, Reason: d.Reason, Action: string(Run), Subject: subject})
	switch {
	case err != nil || result.Outcome == inspect.DelayEnded:
		return err
	case result.Outcome == inspect.EffectIsUnknown:
		return &UnknownSubjectError{Subject: subject}
	case result.Outcome == inspect.EffectIsDue:
		return nil
	case d.Seen != "" && result.Outcome != inspect.EffectIsLeased: // it was retrying when the operator looked
		return &ChangedError{Subject: subject}
	}
	return &notOfferedError{Run, Item{Note: whyNotSentNow(owner, result)}}
}

// whyNotSentNow says why an effect has no delay that an operator could end.
func whyNotSentNow(owner string, result inspect.DelayResult) string {
	switch result.Outcome {
	case inspect.EffectIsLeased:
		return "A relay is sending it or an earlier message right now. Try again if that fails."
	case inspect.EffectIsBehind:
		first := countersign.NewSubject(countersign.EffectSubject, owner, result.First)
		return fmt.Sprintf("It waits behind %s, because their order is kept. Send that one now, and this one follows.", first)
	case inspect.EffectIsTimer:
		return "It is a timer whose time has not come, and a timer is never sent early."
	case inspect.EffectIsParked:
		return "It is parked: retry or skip it."
	default:
		return "It has been sent or rejected already."
	}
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
			if err != nil {
				return nil, "", err
			}
			items, err = l.effectItems(ctx, effects)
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
