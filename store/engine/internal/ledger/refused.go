package ledger

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	refusedByID  = table.NewQuery(schema.RefusedTable, "message_key delivery", "")
	lockRefusal  = table.With(refusedByID, table.Locked)
	refusedAfter = table.NewQuery(schema.RefusedTable, "", "message_key delivery")
	refusedOf    = table.NewQuery(schema.RefusedTable, "message_key", "delivery")
)

// storeRefused returns the writes that keep deliveries that were not admitted, and adds their labels.
func storeRefused(ctx context.Context, tx driver.Tx, refused []*ledgerRequest, labels *schema.LabelRows, now time.Time) ([]driver.Write, error) {
	if len(refused) == 0 {
		return nil, nil
	}
	known := table.Find(refusedByID)
	retained := table.Put(schema.RefusedTable)
	rows := map[[2]string]*schema.RefusedRow{}
	var order [][2]string
	for _, r := range refused {
		row := schema.RefusedRow{RefusedDelivery: ack.RefusedDelivery{Key: r.key, Delivery: r.admit.Delivery, FirstAt: now}}
		if id := [2]string{row.Key, row.Delivery}; rows[id] == nil {
			rows[id] = &row
			order = append(order, id)
			known.Add(row)
		}
	}
	latest := findLatestRefusals(refused, now)
	if err := tx.Read(ctx, &known.Read, &latest.stored.Read); err != nil {
		return nil, err
	}
	for row := range known.Each {
		rows[[2]string{row.Key, row.Delivery}] = &row
	}
	labelOf := map[*schema.RefusedRow]datasubject.Label{}
	for _, r := range refused {
		row := rows[[2]string{r.key, r.admit.Delivery}]
		labelOf[row] = r.label
		row.Refusal = r.refused
		row.Reason = r.admit.Malformed
		row.KindSum = r.admit.KindSum
		row.LastAt = now
		row.Count++
		if len(r.admit.Fingerprints) > 0 {
			row.Fingerprint = r.admit.Fingerprints[0]
		}
		row.ExpiresAt = time.Time{}
		if keep := r.admit.Terms.KeepFor; keep > 0 {
			row.ExpiresAt = now.Add(keep)
		}
	}
	for _, id := range order {
		retained.Add(*rows[id])
		labels.Add(schema.RefusalLabelKey(*rows[id]), labelOf[rows[id]])
	}
	return []driver.Write{retained.Write, latest.putOutdated(now)}, nil
}

// ListRefusedDeliveries implements [ack.Operations].
func (l *Ledger) ListRefusedDeliveries(ctx context.Context, req ack.ListRefusedDeliveries) (ack.RefusedPage, error) {
	if err := l.check(ctx, req.Check()); err != nil {
		return ack.RefusedPage{}, err
	}
	rows, next, err := l.readRefusedSince(ctx, req)
	if err != nil {
		return ack.RefusedPage{}, err
	}
	if _, err := noteHandled(ctx, l.db, rows); err != nil {
		return ack.RefusedPage{}, err
	}
	page := ack.RefusedPage{Deliveries: []ack.RefusedDelivery{}, Next: next}
	for _, row := range rows {
		page.Deliveries = append(page.Deliveries, row.RefusedDelivery)
	}
	return page, nil
}

func (l *Ledger) readRefused(ctx context.Context, req ack.ListRefusedDeliveries) (rows []schema.RefusedRow, next string, err error) {
	after := schema.RefusedRow{}
	after.Key, after.Delivery = parseRefusedCursor(req.After)
	found := table.Find(refusedAfter, after)
	if req.Key != "" {
		after.Key = req.Key
		found = table.Find(refusedOf, after)
	}
	found.Limit = cmp.Or(req.Limit, ack.DefaultPageLimit)
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return nil, "", err
	}
	rows = found.Rows()
	if len(rows) == found.Limit {
		last := rows[len(rows)-1]
		next = refusedCursor(last.Key, last.Delivery)
	}
	return rows, next, nil
}

// refusedCursor joins a key and a delivery with a newline. If they have newlines of their own, a last line has the key's length.
func refusedCursor(key, delivery string) string {
	cursor := key + "\n" + delivery
	if strings.Count(cursor, "\n") > 1 {
		cursor += "\n" + strconv.Itoa(len(key))
	}
	return cursor
}

// parseRefusedCursor is the inverse of [refusedCursor]. It also takes a key alone.
func parseRefusedCursor(cursor string) (key, delivery string) {
	if strings.Count(cursor, "\n") > 2 {
		last := strings.LastIndex(cursor, "\n")
		if n, err := strconv.Atoi(cursor[last+1:]); err == nil && n >= 0 && n < last {
			return cursor[:n], cursor[n+1 : last]
		}
	}
	key, delivery, _ = strings.Cut(cursor, "\n")
	return key, delivery
}

// A list can leave out old refusals. No index has their times, so they must still be read. But it takes several
// look-ups to find out what has become of a refusal, so only the refusals that stay in the list are looked up.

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

// Refused deliveries can be kept for ever, and no index has their times. So a monitor, which reads only the first
// thousand, could miss a new one. The transaction that stores a refusal therefore also stores its time in a property of
// the consumer. Only alarms depend on that property.

// latestRefusalInterval is how often the property is rewritten at most, so that a flood of refusals in many processes
// does not queue for one row.
const latestRefusalInterval = time.Minute

// latestRefusals are the properties that a batch may have to write.
type latestRefusals struct {
	byName map[string]schema.PropertyRow
	stored *table.Read[schema.PropertyRow]
}

// findLatestRefusals starts a read of the properties for some refused requests.
func findLatestRefusals(refused []*ledgerRequest, now time.Time) latestRefusals {
	latest := latestRefusals{byName: map[string]schema.PropertyRow{}, stored: table.Find(schema.PropertyByName)}
	for _, r := range refused {
		if r.hasOwnAlarm {
			continue
		}
		refusal := deadletter.LatestRefusal{Refusal: string(r.refused), At: now}
		if scope, _, hasScope := strings.Cut(r.key, ":"); hasScope {
			refusal.Consumer = scope
		}
		row := schema.LatestRefusalRow(refusal)
		if _, isAsked := latest.byName[row.Name]; !isAsked {
			latest.byName[row.Name] = row
			latest.stored.Add(row)
		}
	}
	return latest
}

// putOutdated returns the write of the properties that are missing or out of date. Call it after the read.
func (l latestRefusals) putOutdated(now time.Time) driver.Write {
	for row := range l.stored.Each {
		if isRefusalWithin(row, now, latestRefusalInterval) {
			delete(l.byName, row.Name)
		}
	}
	put := table.Put(schema.PropertyTable)
	for _, name := range slices.Sorted(maps.Keys(l.byName)) { // all transactions lock the rows in the same order
		put.Add(l.byName[name])
	}
	return put.Write
}

// isRefusalWithin is false for a damaged property, and for one that a wrong clock has put far into the future.
func isRefusalWithin(row schema.PropertyRow, now time.Time, period time.Duration) bool {
	refusal, isIntact := schema.DecodeLatestRefusal(row)
	return isIntact && now.Sub(refusal.At).Abs() < period
}

// ListLatestRefusals implements [deadletter.Store].
func (l letters) ListLatestRefusals(ctx context.Context, p deadletter.Page) ([]deadletter.LatestRefusal, string, error) {
	rows, next, err := readMarkRows(ctx, l.db, schema.LatestRefusalsPrefix, p)
	var refusals []deadletter.LatestRefusal
	for _, row := range rows {
		if refusal, isIntact := schema.DecodeLatestRefusal(row); isIntact { // Verify reports the others
			refusals = append(refusals, refusal)
		}
	}
	return refusals, next, err
}

// pruneLatestRefusals deletes the properties that no alarm needs any more, among the first thousand.
func pruneLatestRefusals(ctx context.Context, l *Ledger, now time.Time) error {
	isNeeded := func(row schema.PropertyRow) bool { return isRefusalWithin(row, now, deadletter.RefusalShownFor) }
	rows, _, err := readMarkRows(ctx, l.db, schema.LatestRefusalsPrefix, deadletter.Page{Limit: ack.MaxPageLimit})
	rows = slices.DeleteFunc(rows, isNeeded)
	if err != nil || len(rows) == 0 {
		return err
	}
	return letters{l}.change(ctx, "pruning", func(ctx context.Context, tx driver.Tx) error {
		locked := table.Find(schema.LockProperty, rows...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		return tx.Write(ctx, table.Delete(schema.PropertyTable, slices.DeleteFunc(locked.Rows(), isNeeded)...).Write)
	})
}
