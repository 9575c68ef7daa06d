package ops

import (
	"context"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/store"
)

const (
	mostOfKind   = 25 // that a search finds by a prefix
	fewestDigits = 4  // of the beginning of a job's id; fewer would match some job by chance

	// moreMatches is the Next of a search that has left something out.
	moreMatches = "more"
)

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
