package ledger

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// marksPerLook is small, because a consumer takes the first free mark, and each other consumer holds only one.
const marksPerLook = 8

// ListenForMarks implements [deadletter.Replays]. It does not make the driver listen for other processes, which can take a
// connection. It hears of their marks if a worker or a relay of this process does.
func (l letters) ListenForMarks(handler string) (woken <-chan struct{}, leave func()) {
	return l.handle.Shared.Signals.Listen(markNotice(handler))
}

// TakeMark implements [deadletter.Replays]. Without marks, it makes one read.
func (l letters) TakeMark(ctx context.Context, taker deadletter.Taker) (deadletter.Review, bool, error) {
	err := cmp.Or(countersign.CheckIdentity("handler's name", taker.Handler), countersign.CheckIdentity("taker", taker.ID))
	if err != nil {
		return deadletter.Review{}, false, err
	}
	for page := (deadletter.Page{Limit: marksPerLook}); ; {
		rows, next, err := readMarkRows(ctx, l.db, schema.ReplaysPrefixOf(taker.Handler), page)
		if err != nil {
			return deadletter.Review{}, false, err
		}
		r, found, err := l.takeFirst(ctx, rows, taker)
		if err != nil || found || next == "" {
			return r, found, err
		}
		page.After = next
	}
}

// takeFirst takes the first of some marks that is free.
func (l letters) takeFirst(ctx context.Context, rows []schema.PropertyRow, taker deadletter.Taker) (taken deadletter.Review, found bool, err error) {
	marks, stray, err := splitMarks(ctx, l.db, rows)
	if err != nil {
		return taken, false, err
	}
	if err := l.deleteStrayMarks(ctx, stray); err != nil || len(marks) == 0 {
		return taken, false, err
	}
	now, err := l.db.Now(ctx)
	if err != nil {
		return taken, false, err
	}
	for _, m := range marks {
		if m.Taker != taker.ID && !m.IsFree(now) {
			continue
		}
		err := l.change(ctx, m.Key, func(ctx context.Context, tx driver.Tx) (err error) {
			taken, found, err = take(ctx, tx, m, taker)
			return err
		})
		if err != nil || found {
			return taken, err == nil, err
		}
	}
	return deadletter.Review{}, false, nil
}

// take leases a mark if it is still free, or ends it if its letter can't be replayed.
func take(ctx context.Context, tx driver.Tx, seen deadletter.Mark, taker deadletter.Taker) (r deadletter.Review, isTaken bool, err error) {
	held := table.Find(lockLetter, headOfMark(seen))
	all, now, err := lockAndReview(ctx, tx, held)
	if err != nil {
		return r, false, err
	}
	if len(all) == 0 { // it is gone, or it is provisional and was handled
		return r, false, deleteLetters(ctx, tx, held.Rows())
	}
	r = all[0]
	isOwn := r.Mark.Taker == taker.ID
	isOfOther := taker.IsGate && r.Handler != "" || !taker.IsGate && r.IsOfGate
	switch {
	case r.Mark.At.IsZero(), isOfOther, !isOwn && !r.Mark.IsFree(now):
		return r, false, nil
	case r.Obstacle == deadletter.Handled:
		return r, false, unmark(ctx, tx, r.Head, r.Mark)
	case r.Obstacle != deadletter.Marked:
		return r, false, endMark(ctx, tx, r.Head, r.Mark, deadletter.Result{Obstacle: r.Obstacle, IsOfGate: taker.IsGate}, now)
	case !isOwn && r.Mark.Takes >= deadletter.MaxTakes:
		failure := fmt.Sprintf("its consumer has died or lost its lease %d times", r.Mark.Takes)
		return r, false, endMark(ctx, tx, r.Head, r.Mark, deadletter.Result{Failure: failure, IsOfGate: taker.IsGate}, now)
	case !isOwn:
		r.Mark.Takes++
	}
	r.Mark.Taker = taker.ID
	r.Mark.Until = now.Add(deadletter.MarkLease)
	label := table.Find(schema.LabelByKey, schema.LabelRow{LabelledKey: schema.LetterLabelKey(r.Head)})
	if err := tx.Read(ctx, &label.Read); err != nil {
		return r, false, err
	}
	r.Label = schema.LabelsByKey(label)[schema.LetterLabelKey(r.Head)]
	return r, true, putMark(ctx, tx, r.Mark)
}

func putMark(ctx context.Context, tx driver.Tx, m deadletter.Mark) error {
	return tx.Write(ctx, table.Put(schema.PropertyTable, schema.ReplayRow(m)).Write)
}

// RenewMark implements [deadletter.Replays].
func (l letters) RenewMark(ctx context.Context, m deadletter.Mark) error {
	return l.changeTaken(ctx, m, func(ctx context.Context, tx driver.Tx, _ deadletter.Head, m deadletter.Mark, now time.Time) error {
		m.Until = now.Add(deadletter.MarkLease)
		return putMark(ctx, tx, m)
	})
}

// ReleaseMark implements [deadletter.Replays]. The mark rests, so that it does not hold up the others.
func (l letters) ReleaseMark(ctx context.Context, m deadletter.Mark) error {
	return l.changeTaken(ctx, m, func(ctx context.Context, tx driver.Tx, _ deadletter.Head, m deadletter.Mark, now time.Time) error {
		m.Taker = ""
		m.Takes--
		m.Until = now.Add(deadletter.MarkPoll)
		return putMark(ctx, tx, m)
	})
}

// EndMark implements [deadletter.Replays].
func (l letters) EndMark(ctx context.Context, m deadletter.Mark, r deadletter.Result) error {
	if err := valid.Text("message's id", r.HandledAs, countersign.MaxIdentityBytes); err != nil {
		return err
	}
	return l.changeTaken(ctx, m, func(ctx context.Context, tx driver.Tx, h deadletter.Head, m deadletter.Mark, now time.Time) error {
		return endMark(ctx, tx, h, m, r, now)
	})
}

// A markChange gets a locked letter, and its mark as it is stored.
type markChange func(ctx context.Context, tx driver.Tx, h deadletter.Head, m deadletter.Mark, now time.Time) error

// changeTaken calls change if a mark still has its letter and its taker.
func (l letters) changeTaken(ctx context.Context, taken deadletter.Mark, change markChange) error {
	return l.change(ctx, taken.Key, func(ctx context.Context, tx driver.Tx) error {
		held := table.Find(lockLetter, headOfMark(taken))
		if err := tx.Read(ctx, &held.Read); err != nil || held.Found.Len() == 0 {
			return err
		}
		h := held.Row(0)
		marks, err := readMarks(ctx, tx, schema.LockProperty, []deadletter.Head{h})
		m := marks[markName(h)]
		if err != nil || m.Taker == "" || m.Taker != taken.Taker {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		return change(ctx, tx, h, m, now.Truncate(time.Microsecond))
	})
}

// endMark deletes the mark of a locked letter. Unless the message was handled, it is then a dead letter as after its last delivery: it
// has a refusal with the new reason, and no count of failures.
func endMark(ctx context.Context, tx driver.Tx, h deadletter.Head, m deadletter.Mark, r deadletter.Result, now time.Time) error {
	if r.IsOfGate {
		return endMarkOfGate(ctx, tx, h, m, r, now)
	}
	h.Handler = m.Handler
	if r.HandledAs != "" {
		h.MessageID = r.HandledAs
		return unmark(ctx, tx, h, m)
	}
	if h.Provisional {
		if err := tx.Write(ctx, table.Delete(schema.FailureTable, deadletter.Failure{Message: h.Message()}).Write); err != nil {
			return err
		}
	}
	if r.Obstacle == deadletter.Conflict || r.Obstacle == deadletter.RetentionGap {
		h.Pruning = deadletter.Exposed
	}
	firstAt := h.KeptAt
	if err := noteFailedReplay(ctx, tx, &h, r, now); err != nil {
		return err
	}
	if err := refuseAgain(ctx, tx, h, r, firstAt); err != nil {
		return err
	}
	return unmark(ctx, tx, h, m)
}

// noteFailedReplay gives a locked letter the result of a replay that has not succeeded. The caller must write the head.
func noteFailedReplay(ctx context.Context, tx driver.Tx, h *deadletter.Head, r deadletter.Result, now time.Time) error {
	h.Provisional = false
	h.KeptAt = now
	h.Reason = reasonAfter(r, h.Reason)
	return replaceErrorText(ctx, tx, h, r.ErrorText)
}

// refuseAgain stores the refusal of a letter whose replay has not succeeded, and the data subject that its handler has named.
// firstAt is when the letter was kept before the replay, and is used if it has no refusal yet.
func refuseAgain(ctx context.Context, tx driver.Tx, h deadletter.Head, r deadletter.Result, firstAt time.Time) error {
	row := refusedRowOf(refusalID{h.Key, h.Delivery})
	row.FirstAt = firstAt
	known := table.Find(lockRefusal, row)
	if err := tx.Read(ctx, &known.Read); err != nil {
		return err
	}
	if known.Found.Len() > 0 {
		row = known.Row(0)
	}
	row.Refusal = refusalAfter(r)
	row.Reason = h.Reason
	row.Fingerprint = ack.Fingerprint{Version: deadletter.PayloadVersion, Sum: h.PayloadSum}
	row.KindSum = h.KindSum
	row.LastAt = h.KeptAt
	row.Count++
	var labels schema.LabelRows
	labels.Add(schema.LetterLabelKey(h), r.Label)
	return tx.Write(ctx, table.Put(schema.RefusedTable, row).Write, labels.Put())
}

func refusalAfter(r deadletter.Result) ack.Refusal {
	switch r.Obstacle {
	case deadletter.Conflict:
		return ack.Conflict
	case deadletter.RetentionGap:
		return ack.RetentionGap
	case deadletter.Malformed:
		return ack.Malformed
	}
	return ack.Exhausted
}

// reasonAfter returns the new reason of a letter. If the handler has not run, its last error is still of use.
func reasonAfter(r deadletter.Result, before string) string {
	const refused, earlier = deadletter.RefusedReplayPrefix, "; before that, "
	if r.Failure != "" {
		return repeat.ErrorText(deadletter.FailedReplayPrefix+r.Failure, ack.MaxReasonBytes)
	}
	if strings.HasPrefix(before, refused) {
		_, before, _ = strings.Cut(before, earlier)
	}
	reason := refused + cmp.Or(r.Undecoded, r.Obstacle.Cause())
	if before != "" {
		reason += earlier + before
	}
	return repeat.ErrorText(reason, ack.MaxReasonBytes)
}
