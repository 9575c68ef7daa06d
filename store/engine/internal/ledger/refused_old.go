package ledger

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// This file leaves old refusals out of a list. No index has their times, so they must be read. But to find out what has
// become of a refusal takes several look-ups, which only those get that stay in the list.

// readRefusedSince is [Ledger.readRefused] without the rows that the request's OmitBefore leaves out. It reads the rows
// of one page, and if it has left some out, it reads on to at most [ack.MaxPageLimit] rows in all.
func (l *Ledger) readRefusedSince(
	ctx context.Context, req ack.ListRefusedDeliveries,
) (kept []schema.RefusedRow, next string, err error) {
	limit := cmp.Or(req.Limit, ack.DefaultPageLimit)
	for _, length := range []int{limit, ack.MaxPageLimit - limit} {
		req.Limit = length
		var rows []schema.RefusedRow
		if rows, req.After, err = l.readRefused(ctx, req); err != nil {
			return nil, "", err
		}
		if rows, err = l.omitOldRefusals(ctx, rows, req.OmitBefore); err != nil {
			return nil, "", err
		}
		kept = append(kept, rows...)
		if req.After == "" || len(kept) >= limit || limit == ack.MaxPageLimit {
			break
		}
	}
	if len(kept) > limit {
		last := kept[limit-1]
		return kept[:limit], refusedCursor(last.Key, last.Delivery), nil
	}
	return kept, req.After, nil
}

// omitOldRefusals deletes the rows from before a time, unless their key has a letter that may be replayed.
func (l *Ledger) omitOldRefusals(
	ctx context.Context, rows []schema.RefusedRow, before time.Time,
) ([]schema.RefusedRow, error) {
	var oldKeys []string
	for _, row := range rows {
		if row.LastAt.Before(before) {
			oldKeys = append(oldKeys, row.Key)
		}
	}
	mayBeReplayed, err := l.findKeysToReplay(ctx, rows, oldKeys)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(rows, func(row schema.RefusedRow) bool {
		return row.LastAt.Before(before) && !mayBeReplayed[row.Key]
	}), nil
}

// findKeysToReplay returns a set that has each of some sorted keys with a letter that may be replayed. It judges a
// letter only by itself, by the refusals that were read and by its answer, so a full review can still find an obstacle.
//
// Letters and refusals are both in the order of their keys. So one read finds the letters of many keys, and the next
// read begins at the first key that it has not reached.
func (l *Ledger) findKeysToReplay(
	ctx context.Context, refused []schema.RefusedRow, keys []string,
) (map[string]bool, error) {
	mayBeReplayed := map[string]bool{}
	var candidates []deadletter.Head
	for len(keys) > 0 {
		found := table.Find(lettersAfter, headOfKey(keys[0]))
		found.Limit = min(max(len(keys)+1, mostLettersOfKey), ack.MaxPageLimit)
		if err := l.db.Read(ctx, &found.Read); err != nil {
			return nil, err
		}
		lastKey := ""
		for h := range found.Each {
			lastKey = h.Key
			if _, isWanted := slices.BinarySearch(keys, h.Key); isWanted && obstacleWithoutLookUp(h, refused) == "" {
				candidates = append(candidates, h)
			}
		}
		if found.Found.Len() < found.Limit {
			break
		}
		mayBeReplayed[lastKey] = true // it can have further letters
		keys = slices.DeleteFunc(keys, func(key string) bool { return key <= lastKey })
	}
	unanswered, err := l.deleteAnswered(ctx, candidates)
	for _, h := range unanswered {
		mayBeReplayed[h.Key] = true
	}
	return mayBeReplayed, err
}

// deleteAnswered deletes the letters from a slice whose messages ack.Once has handled after all.
func (l *Ledger) deleteAnswered(ctx context.Context, heads []deadletter.Head) ([]deadletter.Head, error) {
	if len(heads) == 0 {
		return nil, nil
	}
	answers := newAnswerLookUps()
	for _, h := range heads {
		answers.add(messageOf(h))
	}
	if err := l.db.Read(ctx, &answers.Answers.Read, &answers.IDs.Read); err != nil {
		return nil, err
	}
	known := outcomes{answers: answers.byMessage()}
	return slices.DeleteFunc(heads, func(h deadletter.Head) bool { return !known.answeredAt(h).IsZero() }), nil
}

// obstacleWithoutLookUp is [outcomes.obstacleTo] for one who knows only a letter and some sorted refusals.
func obstacleWithoutLookUp(h deadletter.Head, refused []schema.RefusedRow) deadletter.Obstacle {
	id := refusalID{h.Key, h.Delivery}
	at, isRead := slices.BinarySearchFunc(refused, id, func(row schema.RefusedRow, id refusalID) int {
		return cmp.Or(cmp.Compare(row.Key, id.key), cmp.Compare(row.Delivery, id.delivery))
	})
	var known outcomes
	if isRead {
		known.refusals = map[refusalID]schema.RefusedRow{id: refused[at]}
	}
	return known.obstacleTo(h)
}
