package ops

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

// Find returns the records with this id, such as your order's number: owners, jobs, flows, schedules, messages of once.Do, deliveries with
// their dead letters, and partitions that are stuck or have skipped an event. It also finds triggers by their name or that of their
// flows, all jobs with a unique key (the latest first), and the unfinished jobs with an order key.
// For a unique key, it reads all jobs of its trigger that are not pruned.
//
// The id must be whole: see [Search] and [Scan]. An HTTP request is found by its key alone if
// [github.com/countersign/countersign/idempotency.Options] has no Caller; else the id is the caller in quotes, a space and the key.
// If your router does not set [net/http.Request.Pattern], a space and the path follow.
// Effects are not found: they are in the story of their owner. For the key of messages of relay.Send, or the id of one without a key, it
// returns the owner that has them.
func Find(ctx context.Context, db store.Backend, id string) ([]Item, error) {
	if err := errors.Join(check(ctx, db), countersign.CheckIdentity("id", id)); err != nil {
		return nil, err
	}
	ctx = port.WithSurvey(ctx)
	l, err := newLook(ctx, db)
	if err != nil {
		return nil, err
	}
	return l.find(ctx, id)
}

func (l *look) find(ctx context.Context, id string) ([]Item, error) {
	all := []Item{}
	// Erasing a failing message also erases its provisional letter. So it comes after the deliveries, and all items can be erased in order.
	finders := []func(context.Context, string) ([]Item, error){
		l.findJobs, l.findSchedules, l.findAnswered, l.findOwners, l.findDeliveries, l.findUnanswered, l.findPartitions,
	}
	for _, find := range finders {
		some, err := find(ctx, id)
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	return all, nil
}

// findJobs finds triggers and jobs.
func (l *look) findJobs(ctx context.Context, id string) ([]Item, error) {
	scopes, err := l.scopes(ctx)
	if err != nil {
		return nil, err
	}
	found, err := l.reader.FindJobs(ctx, scopes, id, l.depth)
	if err != nil {
		return nil, err
	}
	l.isKeyPartial = found.IsPartial
	jobs := found.Jobs
	if len(id) == jobIDDigits && isHex(id) {
		same, err := l.reader.FindJobsByID(ctx, scopes, id, 1)
		if err != nil {
			return nil, err
		}
		jobs = append(same, jobs...)
	}
	triggers, err := l.triggerItems(ctx, found.WithTrigger, id)
	if err != nil {
		return nil, err
	}
	items, err := l.jobItems(ctx, jobs)
	return append(triggers, items...), err
}

// findSchedules leaves out a schedule that is named after its trigger, because that name stands for the trigger.
func (l *look) findSchedules(ctx context.Context, id string) (items []Item, err error) {
	scopes, err := l.scopes(ctx)
	if err != nil {
		return nil, err
	}
	found, err := l.reader.FindSchedules(ctx, scopes, id)
	for _, scope := range scopes {
		if s, exists := found[scope]; exists && s.Trigger != id {
			items = append(items, scheduleItem(scope, s))
		}
	}
	return items, err
}

func isHex(text string) bool { return strings.Trim(text, "0123456789abcdef") == "" }

func (l *look) findMessages(ctx context.Context, id string) ([]Item, error) {
	answered, err := l.findAnswered(ctx, id)
	if err != nil {
		return nil, err
	}
	failing, err := l.findUnanswered(ctx, id)
	return append(answered, failing...), err
}

func (l *look) findUnanswered(ctx context.Context, id string) ([]Item, error) {
	return l.findFailing(ctx, deadletter.Match{ID: id, Limit: mostOfOneRead})
}

func (l *look) findAnswered(ctx context.Context, id string) (items []Item, err error) {
	ids := []string{id}
	if request := inspect.WithoutCaller(id); len(request) <= countersign.MaxIdentityBytes {
		ids = append(ids, request)
	}
	found, err := l.db.FindAnswers(ctx, ids)
	for _, a := range found {
		items = append(items, messageItem(a))
	}
	return items, err
}

func (l *look) findOwners(ctx context.Context, id string) (items []Item, err error) {
	for _, owner := range []string{id, reserved.OwnerOfKey(id), reserved.OwnerOfMessage(id)} {
		if durable.CheckOwner(owner) != nil { // it is too long for an owner
			continue
		}
		i, _, err := l.readOwner(ctx, owner)
		if isGone(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		items = append(items, i)
	}
	return items, nil
}

func (l *look) findDeliveries(ctx context.Context, id string) (items []Item, err error) {
	keys := slices.Compact([]string{id, storedKey(id)})
	found, err := l.db.FindEvidence(ctx, keys)
	if err != nil {
		return nil, err
	}
	for _, r := range found {
		i := deliveryItem(r)
		if err := l.checkCall(ctx, &i); err != nil {
			return nil, err
		}
		items = append(items, i)
	}
	refused, err := l.reader.FindRefused(ctx, storedKey(id))
	if err != nil {
		return nil, err
	}
	for _, d := range refused {
		if !slices.ContainsFunc(found, func(r ack.Record) bool { return r.Key == d.Key }) {
			items = append(items, refusedItem(d))
		}
	}
	letters, err := l.findLetters(ctx, deadletter.Match{ID: id, Limit: occurrence.MaxPageLimit})
	return withLetters(items, letters), err
}

// withLetters notes the letters in the items of their deliveries, and adds those that have none.
func withLetters(items, letters []Item) []Item {
	for _, letter := range letters {
		if at := slices.IndexFunc(items, func(i Item) bool { return i.Subject == letter.Subject }); at >= 0 {
			items[at].addLetter(letter)
		} else {
			items = append(items, letter)
		}
	}
	return items
}

const (
	mostOfKind   = 25 // that a search finds by a prefix
	fewestDigits = 4  // of the beginning of a job's id; fewer would match some job by chance

	// moreMatches is the Next of a search that has left something out.
	moreMatches = "more"
)

// Search returns the records that somebody can mean with a text, the best matches first:
//
//   - the record whose subject it is;
//   - what [Find] returns;
//   - if neither exists, the record that another system knows under it: see below;
//   - the jobs that a remote worker with this name is running;
//   - jobs whose ids begin with it, if it has at least 4 digits, and owners, messages and deliveries whose ids begin with it.
//
// The text can also be the beginning of a subject of a job, an owner or a delivery, as in "job/8f0c". Spaces around it don't count.
// Your own id of a job must be whole, because the store has only its hash in an index. Payloads are not searched.
//
// At most 25 records of each kind are found by their beginning. If there are more, the page's Next is not empty. It is no cursor: search
// for a longer text. If no id can be like the text, the page is empty.
//
// Other systems know a job by its GlobalID, a step, an undo or a call by its idempotency key, and an effect by its Publication.ID. These
// are hashes, so Search compares the text with 5,000 unfinished and the latest 1,000 finished records of each state. It compares the
// evidence of calls, and the ids of outbox messages, with 500 and 100 of them. It compares the key of an HTTP request that has a caller
// with the causes of these jobs, and with 5,000 requests. [Locate] can look at all, and at the results of calls.
func Search(ctx context.Context, db store.Backend, text string) (Page, error) {
	s, err := runSearch(ctx, db, text, LocateOptions{})
	if err != nil {
		return Page{}, err
	}
	return s.page, nil
}

// A search collects records, each of them once.
type search struct {
	*look
	page    Page
	matches int    // how many of the first items the text names exactly
	note    string // see [Location].Note
}

func runSearch(ctx context.Context, db store.Backend, text string, o LocateOptions) (*search, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	text = strings.TrimSpace(text)
	ctx = port.WithSurvey(ctx)
	l, err := newLook(ctx, db)
	if err != nil {
		return nil, err
	}
	l.setDepth(o.Bounded, o.Scan)
	s := &search{look: l, page: Page{Items: []Item{}}}
	kind, names, err := countersign.Subject(text).Parse()
	isSubject := err == nil
	if isSubject {
		if err := s.addSubject(ctx, kind, names); err != nil {
			return nil, err
		}
	}
	if countersign.CheckIdentity("id", text) != nil {
		return s, nil
	}
	whole, err := s.find(ctx, text)
	if err != nil {
		return nil, err
	}
	var note string
	if len(whole) == 0 && !isSubject { // similar records don't end the search: "order-471" must not hide the key "order-47"
		if whole, note, err = l.findByToken(ctx, text, o); err != nil {
			return nil, err
		}
	}
	s.addMatches(whole)
	if err := s.addSimilar(ctx, text); err != nil {
		return nil, err
	}
	if len(s.page.Items) == 0 {
		s.note = note
	}
	return s, nil
}

// addSimilar adds the jobs of the worker with a name, and the records whose ids begin with it.
func (s *search) addSimilar(ctx context.Context, text string) error {
	if err := s.addJobsOfWorker(ctx, text); err != nil {
		return err
	}
	return s.addBeginning(ctx, "", text)
}

// addMatches adds records that the text names exactly. They count as such unless similar ones have come first.
func (s *search) addMatches(items []Item) {
	isFirst := s.matches == len(s.page.Items)
	s.add(items)
	if isFirst {
		s.matches = len(s.page.Items)
	}
}

func (s *search) add(items []Item) {
	known := slices.Clip(s.page.Items)
	for _, i := range items {
		if !slices.ContainsFunc(known, func(other Item) bool { return other.Subject == i.Subject }) {
			s.page.Items = append(s.page.Items, i)
		}
	}
}

// addSome adds the first items of one kind, and notes whether there are more.
func (s *search) addSome(items []Item) {
	if len(items) > mostOfKind {
		s.page.Next = moreMatches
	}
	s.add(items[:min(len(items), mostOfKind)])
}

// addJobsOfWorker is no part of [Find], whose results people erase: a worker can have the name of an order or a customer.
func (s *search) addJobsOfWorker(ctx context.Context, name string) error {
	scopes, err := s.scopes(ctx)
	if err != nil {
		return err
	}
	jobs, err := s.reader.FindJobsOfWorker(ctx, scopes, name, mostOfKind+1)
	if err != nil {
		return err
	}
	items, err := s.jobItems(ctx, jobs)
	s.addSome(items)
	return err
}

// addSubject adds the record with a subject, or else those whose subjects begin like it.
func (s *search) addSubject(ctx context.Context, kind string, names []string) error {
	i, err := s.read(ctx, countersign.NewSubject(kind, names...))
	switch {
	case err == nil && i.State != stateNotAnswered:
		s.addMatches([]Item{i})
		return nil
	case err != nil && !isGone(err):
		return err
	case len(names) > 1 || countersign.CheckIdentity("id", names[0]) != nil:
		return nil
	}
	return s.addBeginning(ctx, kind, names[0])
}

// addBeginning adds the records whose ids begin with prefix. kind is empty for all kinds.
func (s *search) addBeginning(ctx context.Context, kind, prefix string) error {
	if kind == "" || kind == countersign.JobSubject {
		if err := s.addJobs(ctx, prefix); err != nil {
			return err
		}
	}
	if kind == countersign.JobSubject {
		return nil
	}
	found, err := s.reader.FindByPrefix(ctx, prefix, mostOfKind+1)
	if err != nil {
		return err
	}
	byKind := map[string][]Item{}
	for _, a := range found.Messages {
		byKind[countersign.MessageSubject] = append(byKind[countersign.MessageSubject], messageItem(a))
	}
	for _, head := range found.Owners {
		byKind[countersign.OwnerSubject] = append(byKind[countersign.OwnerSubject], ownerItem(head, durable.Closing{}))
	}
	for _, r := range found.Deliveries {
		i := deliveryItem(r)
		if err := s.checkCall(ctx, &i); err != nil {
			return err
		}
		byKind[countersign.DeliverySubject] = append(byKind[countersign.DeliverySubject], i)
	}
	match := deadletter.Match{ID: prefix, IsPrefix: true, Limit: mostOfKind + 1}
	failing, err := s.findFailing(ctx, match)
	if err != nil {
		return err
	}
	byKind[countersign.MessageSubject] = append(failing, byKind[countersign.MessageSubject]...)
	letters, err := s.findLetters(ctx, match)
	if err != nil {
		return err
	}
	byKind[countersign.DeliverySubject] = withLetters(byKind[countersign.DeliverySubject], letters)
	for _, k := range []string{countersign.MessageSubject, countersign.OwnerSubject, countersign.DeliverySubject} {
		if kind == "" || kind == k {
			s.addSome(byKind[k])
		}
	}
	return nil
}

func (s *search) addJobs(ctx context.Context, prefix string) error {
	prefix = strings.ToLower(strings.TrimSuffix(prefix, "…")) // as a shortened id is printed
	if len(prefix) < fewestDigits || len(prefix) > jobIDDigits || !isHex(prefix) {
		return nil
	}
	scopes, err := s.scopes(ctx)
	if err != nil {
		return err
	}
	jobs, err := s.reader.FindJobsByID(ctx, scopes, prefix, mostOfKind+1)
	if err != nil {
		return err
	}
	items, err := s.jobItems(ctx, jobs)
	s.addSome(items)
	return err
}
