package erasure

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sort"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/ops/internal/record"
)

// An outbox message does not store its cause. So a scan reads the messages that were committed while a taken record was handled:
//
//   - One whose payload has the id in quotes is taken.
//   - One that has only another id of the same form is somebody else's.
//   - Nothing tells whose the others are. They are left alone, and the erasure is not complete.

// mostShapeBytes is how much of a payload is searched for other ids, which takes several regular expressions.
const mostShapeBytes = 4 << 10

// A sendingTime is a time in which a record can have sent outbox messages.
type sendingTime struct {
	from, until time.Time
	sender      *node
}

// sendingTimes returns the first and the last minute of a record, and the minute before each of its steps was stored.
func (n *node) sendingTimes() (times []sendingTime) {
	if !n.isTaken || n.until.IsZero() || n.kind == countersign.EffectSubject {
		return nil
	}
	start := n.from
	ends := slices.Clone(n.stepTimes)
	if n.job != nil && n.job.NotBefore.After(start) {
		start = n.job.NotBefore
	}
	if n.job == nil || !n.job.EndedAt.IsZero() || n.obstacle != "" { // else it waits, and has not run in the last minute
		ends = append(ends, n.until)
	}
	for _, end := range append(ends, start.Add(record.RecordedWithin)) {
		from := slices.MaxFunc([]time.Time{n.from, end.Add(-record.RecordedWithin)}, time.Time.Compare)
		until := slices.MinFunc([]time.Time{n.until, end}, time.Time.Compare)
		if !until.Before(from) {
			times = append(times, sendingTime{from: from, until: until, sender: n})
		}
	}
	return times
}

// A timeline has sending times whose starts and ends both ascend.
type timeline []sendingTime

func newTimeline(nodes []*node) (line timeline) {
	var all []sendingTime
	for _, n := range nodes {
		all = append(all, n.sendingTimes()...)
	}
	slices.SortStableFunc(all, func(a, b sendingTime) int { return a.from.Compare(b.from) })
	for _, t := range all {
		if len(line) == 0 || t.until.After(line[len(line)-1].until) {
			line = append(line, t)
		}
	}
	return line
}

// senderAt returns a record that was handled at a time, or nil.
func (line timeline) senderAt(committed time.Time) *node {
	at := sort.Search(len(line), func(i int) bool { return line[i].from.After(committed) }) - 1
	if at < 0 || !isBetween(committed, line[at].from, line[at].until) {
		return nil
	}
	return line[at].sender
}

// findSentMeanwhile adds the outbox messages under other keys that the taken records may have sent.
func (p *planner) findSentMeanwhile(ctx context.Context, reader inspect.ErasureReader) error {
	line := newTimeline(p.order)
	if len(line) == 0 {
		return nil
	}
	var own []inspect.SentMessage
	err := reader.ScanSent(ctx, func(at time.Time) bool { return line.senderAt(at) != nil }, func(m inspect.SentMessage) {
		subject := countersign.NewSubject(countersign.EffectSubject, m.Owner, m.ID)
		if p.hasDecided(subject) || p.hasDecided(record.OwnerSubject(m.Owner)) {
			return
		}
		isOwn, isOthers := p.whoseMessage(namesOfSubject(subject), m.Payload)
		switch {
		case isOwn:
			m.Payload = nil
			own = append(own, m)
		case !isOthers && len(p.unattributed) < mostLeftAlone:
			n := p.addSubject(subject)
			n.why = fmt.Sprintf(whyUnattributed, line.senderAt(m.CommittedAt).subject)
			p.unattributed = append(p.unattributed, n)
		}
	})
	if err != nil {
		return err
	}
	for _, m := range own {
		n := p.addSubject(countersign.NewSubject(countersign.EffectSubject, m.Owner, m.ID))
		if err := p.readNode(ctx, n); err != nil {
			return err
		}
		if !n.hasData {
			continue
		}
		if p.isCut = p.records == p.query.limit(); p.isCut {
			break
		}
		p.records++
		n.isVisited = true
		sender := line.senderAt(m.CommittedAt)
		p.addRemaining(n, sender, fmt.Sprintf("Its payload has the id, and it was sent while %s was handled.", sender.subject), n.obstacle)
	}
	return nil
}

// hasDecided reports whether the walk has taken a record, or has left it alone although it has the id.
func (p *planner) hasDecided(subject countersign.Subject) bool {
	n := p.nodes[subject]
	return n != nil && (n.isVisited || n.match != noMatch)
}

// whoseMessage returns false twice if neither the names of an outbox message nor its payload tell.
func (p *planner) whoseMessage(names []string, payload []byte) (isOwn, isOthers bool) {
	id := p.query.ID
	quoted := []byte(strconv.Quote(id))
	rest := string(bytes.ReplaceAll(payload[:min(len(payload), mostShapeBytes)], quoted, nil))
	if !addresses.MatchString(id) { // a mail also has the address of its sender
		names = append(slices.Clone(names), rest)
	}
	hasOthers := !isBareID(id) && hasOtherID(names, id)
	if !inspect.HasPart(string(payload), id) {
		return false, hasOthers
	}
	isAmbiguous := isNumber(id) || p.query.Tenant != "" // it can be an amount, or another tenant's customer
	return bytes.Contains(payload, quoted) && !hasOthers && !isAmbiguous, false
}

func isNumber(id string) bool { return isBareID(id) && shapeOf(id) != uuidShape }

// unattributedRecords returns the outbox messages that were left alone, and may have the person's data.
func (p *planner) unattributedRecords(ctx context.Context) (records []Record, err error) {
	for _, n := range p.unattributed {
		if err := p.readNode(ctx, n); err != nil {
			return nil, err
		}
		if n.hasData && !n.isTaken {
			records = append(records, Record{Item: n.item, Why: n.why, MayHaveData: true})
		}
	}
	return records, nil
}
