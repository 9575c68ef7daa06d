package ops

import (
	"context"
	"fmt"
	"strconv"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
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
