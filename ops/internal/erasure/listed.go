package erasure

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/store"
)

// No link leads to a dead letter under another id, or to an outbox message without a cause. A scan lists those that may have the
// person's data: by the id in their content, or by the time at which they were sent. Neither is ever a reason to erase one.

// mostShapeBytes is how much of a payload is searched for other ids, which takes several regular expressions.
const mostShapeBytes = 4 << 10

// A suspect is a record that is to be listed.
type suspect struct {
	*node
	why    string
	sender *node // the record whose time is the only reason, or nil
}

// listUnlinked adds these records after the walk, with all that they have caused. They come first in the order, because a sender can be
// the only link to one.
func (p *planner) listUnlinked(ctx context.Context) error {
	reader, canScan := p.Reader.(inspect.ErasureReader)
	if !canScan || !p.query.Scan || p.isCut {
		return nil
	}
	scopes, err := p.Scopes(ctx)
	if err != nil {
		return err
	}
	letters, err := p.suspectLetters(ctx)
	if err != nil {
		return err
	}
	families := p.findFamilies()
	messages, err := p.suspectMessages(ctx, reader, scopes, families)
	if err != nil {
		return err
	}
	orphans, err := p.findOrphans(ctx, reader, scopes, families)
	if err != nil || len(letters)+len(messages)+len(orphans) == 0 {
		return err
	}
	if err := p.scan(ctx, scopes); err != nil {
		return err
	}
	left, err := p.suspectOrphans(ctx, orphans, families)
	if err != nil {
		return err
	}
	walked := p.order
	p.order = nil
	for _, s := range slices.Concat(messages, left, letters) { // a letter can be that of a message
		if err := p.enter(ctx, s.node, verdict{listed, s.why}); err != nil {
			return err
		}
		if s.sender != nil {
			s.sender.children = append(s.sender.children, s.node)
		}
	}
	p.order = append(p.order, walked...)
	return nil
}

func (p *planner) mentionsID(text string) bool { return mentions(text, p.query.ID) }

func (p *planner) isWalked(subject countersign.Subject) bool {
	n := p.nodes[subject]
	return n != nil && n.standing >= listed
}

func (p *planner) suspectLetters(ctx context.Context) (suspects []suspect, err error) {
	letters, err := p.Letters(ctx)
	if err != nil || letters == nil {
		return nil, err
	}
	hasOthers := map[countersign.Subject]bool{} // deliveries with a letter that lacks the id
	for page := (deadletter.Page{Limit: pageSize}); ; {
		heads, next, err := letters.ListLetters(ctx, page)
		if err != nil {
			return nil, err
		}
		for _, head := range heads {
			why, err := p.whySuspect(ctx, letters, head)
			if err != nil {
				return nil, err
			}
			delivery := record.DeliverySubject(head.Key)
			if why == "" {
				hasOthers[delivery] = true
				continue
			}
			suspects = append(suspects, suspect{node: p.addSubject(delivery), why: why})
		}
		if page.After = next; next == "" {
			break
		}
	}
	for at, s := range suspects {
		if hasOthers[s.subject] {
			suspects[at].why += " But it has another dead letter without the id, which can be somebody else's, and would be erased too."
		}
	}
	return suspects, nil
}

// whySuspect says why a dead letter is to be listed, or returns "".
func (p *planner) whySuspect(ctx context.Context, letters deadletter.Store, head deadletter.Head) (string, error) {
	delivery := record.DeliverySubject(head.Key)
	if n := p.nodes[delivery]; p.isWalked(delivery) || (n != nil && n.newJob != nil && p.excludesTenant(n.tenant)) {
		return "", nil
	}
	content, _, err := letters.ReadLetter(ctx, head)
	if _, isDamaged := errors.AsType[*store.UnusableError](err); isDamaged {
		return "Its dead letter is damaged, and can't be searched for the id.", nil
	}
	texts := []string{string(content.Body), content.Subject, content.Key, string(content.OrderKey), head.OrderKey, head.Reason, content.ErrorText}
	for _, header := range content.Headers {
		texts = append(texts, string(header.Value))
	}
	if err != nil || !slices.ContainsFunc(texts, p.mentionsID) {
		return "", err
	}
	return "Its dead letter has the id in its content.", nil
}

func (p *planner) suspectMessages(ctx context.Context, reader inspect.ErasureReader, scopes []countersign.Scope, families timeline) (suspects []suspect, err error) {
	const noCause = "No stored cause says whose it is, and "
	senders := p.findSenders()
	isHidden := func(tenant string) bool {
		isShown := func(scope countersign.Scope) bool { return scope.Namespace == tenant }
		return p.hidesTenants && tenant != "" && !slices.ContainsFunc(scopes, isShown)
	}
	err = reader.ScanUnlinked(ctx, scopes, func(m inspect.UnlinkedMessage) {
		flow := families.senderAt(m.CommittedAt)
		switch tenant := m.Origin.Tenant; {
		case p.isWalked(m.Subject()), isHidden(tenant), p.excludesTenant(tenant):
		case p.mentionsID(string(m.Payload)):
			suspects = append(suspects, suspect{node: p.addSent(m.SentMessage), why: noCause + "its payload has the id."})
		case !m.HasSender && m.Origin.Cause != "" && flow != nil:
			suspects = append(suspects, suspect{node: p.addSent(m.SentMessage), why: whyOrphan(flow), sender: flow})
		case !m.HasSender && reserved.IsOwner(m.Owner): // the effect of another owner is about that owner
			if sender := senders.of(m.SentMessage); sender != nil && !p.namesSomebodyElse(m) {
				why := fmt.Sprintf(noCause+"it was sent while %s was handled.", sender.subject)
				suspects = append(suspects, suspect{node: p.addSent(m.SentMessage), why: why, sender: sender})
			}
		}
	})
	return suspects, err
}

// excludesTenant reports whether the erasure is limited to another tenant, so that no guess lists a record of this one.
func (p *planner) excludesTenant(tenant string) bool {
	return p.query.Tenant != "" && tenant != p.query.Tenant && namesTenant(tenant)
}

// namesSomebodyElse reports whether a message without the id has another id of the same form. Its time is then no reason to list it.
func (p *planner) namesSomebodyElse(m inspect.UnlinkedMessage) bool {
	texts := namesOfSubject(m.Subject())
	if !addresses.MatchString(p.query.ID) { // a mail also has the address of its sender
		texts = append(texts, string(m.Payload[:min(len(m.Payload), mostShapeBytes)]))
	}
	return hasOtherID(texts, p.query.ID)
}

// senders says which of the taken records can have sent a message.
type senders struct {
	lasting timeline // those that a later search finds with the same times, so that they need not wait for the decision
	all     timeline
	byID    map[string][]*node
}

func (p *planner) findSenders() senders {
	s := senders{byID: map[string][]*node{}}
	var lasting, all []sendingTime
	for _, n := range p.order {
		isPersons := n.isTaken || n.lacksTenant && !n.isKept // a request lacks its tenant once its jobs are erased
		if !isPersons || n.until.IsZero() || n.kind == countersign.EffectSubject {
			continue
		}
		s.byID[n.ownID()] = append(s.byID[n.ownID()], n)
		all = append(all, n.sendingTimes()...)
		if p.keepsTimesAfterErasure(n) {
			lasting = append(lasting, n.sendingTimes()...)
		}
	}
	s.lasting = newTimeline(lasting)
	s.all = newTimeline(all)
	return s
}

// keepsTimesAfterErasure reports whether a later search lists the same messages for a record. An erasure cancels a quarantined job,
// which replaces the time of its end.
func (p *planner) keepsTimesAfterErasure(n *node) bool {
	return p.isFoundAfterErasure(n) && (n.job == nil || n.job.State != occurrence.Quarantined)
}

// of returns a record that was handled when a message was sent, or nil. If its id is the message's key, all of its life counts.
func (s senders) of(m inspect.SentMessage) *node {
	for _, line := range []timeline{s.lasting, s.all} {
		if sender := line.senderAt(m.CommittedAt); sender != nil {
			return sender
		}
	}
	for _, n := range s.byID[reserved.KeyOf(m.Owner)] {
		if isBetween(m.CommittedAt, n.from, n.until) {
			return n
		}
	}
	return nil
}

// A sendingTime is a time in which a record can have sent outbox messages.
type sendingTime struct {
	from, until time.Time
	sender      *node
}

// sendingTimes returns the first and the last minute of a record, and the minute before each of its steps was stored.
func (n *node) sendingTimes() (times []sendingTime) {
	start := n.from
	ends := slices.Clone(n.stepTimes)
	if n.job != nil && n.job.NotBefore.After(start) {
		start = n.job.NotBefore
	}
	if n.job == nil || n.job.State != occurrence.Waiting && n.job.State != occurrence.Cancelled { // those have not run in their last minute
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

func newTimeline(times []sendingTime) (line timeline) {
	slices.SortStableFunc(times, func(a, b sendingTime) int { return a.from.Compare(b.from) })
	for _, t := range times {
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

// isBetween reports whether an outbox message was committed while a record was handled.
func isBetween(committed, from, until time.Time) bool {
	const clockError = 5 * time.Millisecond // a transaction estimates the time of a server again for each request
	return !committed.Before(from) && !committed.After(until.Add(clockError))
}
