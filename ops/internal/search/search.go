package search

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

const (
	mostOfKind   = 25 // that a search finds by a prefix
	fewestDigits = 4  // of the beginning of a job's id; fewer would match some job by chance
)

// Options say how far a search goes: see ops.LocateOptions.
type Options struct{ Scan, Bounded, Payloads bool }

// A Result is what [Run] has found.
type Result struct {
	Items   []model.Item // the best matches first
	Matches int          // how many of the first items the text names exactly
	HasMore bool         // more ids begin with the text
	Note    string       // why it has found no record
}

// A search collects records, each of them once.
type search struct {
	*record.View
	found Result
}

// Run returns the records that somebody can mean with a text: see ops.Search. It also returns its view, which knows where these
// records are, and how much work a bounded search has left.
func Run(ctx context.Context, db record.Store, text string, o Options) (Result, *record.View, error) {
	v, err := record.NewView(ctx, db)
	if err != nil {
		return Result{}, nil, err
	}
	v.SetDepth(o.Bounded, o.Scan)
	s := &search{View: v, found: Result{Items: []model.Item{}}}
	if err := s.addAll(ctx, strings.TrimSpace(text), o); err != nil {
		return Result{}, nil, err
	}
	return s.found, v, nil
}

func (s *search) addAll(ctx context.Context, text string, o Options) error {
	kind, names, err := countersign.Subject(text).Parse()
	isSubject := err == nil
	if isSubject {
		if err := s.addSubject(ctx, kind, names); err != nil {
			return err
		}
	}
	if countersign.CheckIdentity("id", text) != nil {
		return nil
	}
	whole, err := find(ctx, s.View, text)
	if err != nil {
		return err
	}
	var note string
	if len(whole) == 0 && !isSubject { // similar records don't end the search: "order-471" must not hide the key "order-47"
		if whole, note, err = findByToken(ctx, s.View, text, o); err != nil {
			return err
		}
	}
	s.addMatches(whole)
	if err := s.addSimilar(ctx, text); err != nil {
		return err
	}
	if len(s.found.Items) > 0 {
		return nil
	}
	ofRows, err := noteOfNewJobs(ctx, s.View)
	s.found.Note = strings.TrimSpace(note + " " + ofRows)
	return err
}

// addSimilar adds the jobs of the worker with a name, and the records whose ids begin with it.
func (s *search) addSimilar(ctx context.Context, text string) error {
	if err := s.addJobsOfWorker(ctx, text); err != nil {
		return err
	}
	return s.addBeginning(ctx, "", text)
}

// addMatches adds records that the text names exactly. They count as such unless similar ones have come first.
func (s *search) addMatches(items []model.Item) {
	isFirst := s.found.Matches == len(s.found.Items)
	s.add(items)
	if isFirst {
		s.found.Matches = len(s.found.Items)
	}
}

func (s *search) add(items []model.Item) {
	known := slices.Clip(s.found.Items)
	for _, i := range items {
		if !slices.ContainsFunc(known, func(other model.Item) bool { return other.Subject == i.Subject }) {
			s.found.Items = append(s.found.Items, i)
		}
	}
}

// addSome adds the first items of one kind, and notes whether there are more.
func (s *search) addSome(items []model.Item) {
	if len(items) > mostOfKind {
		s.found.HasMore = true
	}
	s.add(items[:min(len(items), mostOfKind)])
}

// addJobsOfWorker is no part of ops.Find, whose results people erase: a worker can have the name of an order or a customer.
func (s *search) addJobsOfWorker(ctx context.Context, name string) error {
	scopes, err := s.Scopes(ctx)
	if err != nil {
		return err
	}
	jobs, err := s.Reader.FindJobsOfWorker(ctx, scopes, name, mostOfKind+1)
	if err != nil {
		return err
	}
	items, err := s.JobItems(ctx, jobs)
	s.addSome(items)
	return err
}

// addSubject adds the record with a subject, or else those whose subjects begin like it.
func (s *search) addSubject(ctx context.Context, kind string, names []string) error {
	if kind == countersign.EffectSubject && durable.CheckOwner(names[0]) == nil {
		if isHidden, err := s.WrapperHidesFromConsole(ctx, names[0]); err != nil || isHidden {
			return err
		}
	}
	i, err := s.Read(ctx, countersign.NewSubject(kind, names...))
	switch {
	case err == nil && i.State != record.StateNotAnswered:
		s.addMatches([]model.Item{i})
		return nil
	case err != nil && !record.IsGone(err):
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
	found, err := s.Reader.FindByPrefix(ctx, prefix, mostOfKind+1)
	if err != nil {
		return err
	}
	byKind := map[string][]model.Item{}
	for _, a := range found.Messages {
		byKind[countersign.MessageSubject] = append(byKind[countersign.MessageSubject], record.MessageItem(a))
	}
	for _, head := range found.Owners {
		isHidden, err := s.WrapperHidesOwner(ctx, head.Owner)
		if err != nil {
			return err
		}
		if !isHidden {
			byKind[countersign.OwnerSubject] = append(byKind[countersign.OwnerSubject], record.OwnerItem(head, durable.Closing{}))
		}
	}
	for _, r := range found.Deliveries {
		i := record.DeliveryItem(r)
		if err := s.CheckCall(ctx, &i); err != nil {
			return err
		}
		byKind[countersign.DeliverySubject] = append(byKind[countersign.DeliverySubject], i)
	}
	match := deadletter.Match{ID: prefix, IsPrefix: true, Limit: mostOfKind + 1}
	failing, err := s.FindFailing(ctx, match)
	if err != nil {
		return err
	}
	byKind[countersign.MessageSubject] = append(failing, byKind[countersign.MessageSubject]...)
	letters, err := s.FindLetters(ctx, match)
	if err != nil {
		return err
	}
	byKind[countersign.DeliverySubject] = record.WithLetters(byKind[countersign.DeliverySubject], letters)
	for _, k := range []string{countersign.MessageSubject, countersign.OwnerSubject, countersign.DeliverySubject} {
		if kind != "" && kind != k {
			continue
		}
		shown, err := s.ShownItems(ctx, byKind[k])
		if err != nil {
			return err
		}
		s.addSome(shown)
	}
	return nil
}

func (s *search) addJobs(ctx context.Context, prefix string) error {
	prefix = strings.ToLower(strings.TrimSuffix(prefix, "…")) // as a shortened id is printed
	if len(prefix) < fewestDigits || len(prefix) > record.JobIDDigits || !record.IsHex(prefix) {
		return nil
	}
	scopes, err := s.Scopes(ctx)
	if err != nil {
		return err
	}
	jobs, err := s.Reader.FindJobsByID(ctx, scopes, prefix, mostOfKind+1)
	if err != nil {
		return err
	}
	items, err := s.JobItems(ctx, jobs)
	s.addSome(items)
	return err
}

// How many records of each state a search for a token looks at. Any mistyped id could be evidence, so that search stops earlier.
const (
	unfinishedForKey      = 5_000
	finishedForKey        = 1_000
	unfinishedForEvidence = 500
	finishedForEvidence   = 100
)

// mostRequests is how many HTTP requests a search for the key of an unknown caller looks at.
const mostRequests = 5_000

// tokenForms recognise the keys that the library makes.
var tokenForms = map[inspect.TokenKind]*regexp.Regexp{
	inspect.GlobalID:      regexp.MustCompile(`^[0-9a-f]{64}$`),
	inspect.ProviderKey:   regexp.MustCompile(`^[0-9a-f]{32}$`),
	inspect.PublicationID: regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-8[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`),
}

// tokenRequests returns the searches for what a text can be. Evidence can look like a key, so it is always the last.
func tokenRequests(text string, o Options) []inspect.FindToken {
	var all []inspect.FindToken
	key := strings.ToLower(text) // other systems may print it in capitals
	for kind, form := range tokenForms {
		if form.MatchString(key) {
			all = append(all, inspect.FindToken{Token: key, Kind: kind, Unfinished: unfinishedForKey, Finished: finishedForKey})
		}
	}
	all = append(all, inspect.FindToken{Token: text, Results: o.Payloads, Unfinished: unfinishedForEvidence, Finished: finishedForEvidence})
	for n := range all {
		if o.Scan {
			all[n].Unfinished = math.MaxInt
			all[n].Finished = math.MaxInt
		}
	}
	return all
}

// findByToken returns the records that another system knows under a text. If there are none, note says how far it has looked.
func findByToken(ctx context.Context, v *record.View, text string, o Options) (items []model.Item, note string, err error) {
	requests := tokenRequests(text, o)
	if v.Port == nil {
		return nil, "This store can't be searched for idempotency keys or evidence.", nil
	}
	for _, req := range requests {
		subjects, err := searchToken(ctx, v, req)
		if err != nil {
			return nil, "", err
		}
		if items, err = readMatches(ctx, v, subjects); err != nil || len(items) > 0 {
			return items, "", err
		}
	}
	limit := mostRequests
	if o.Scan {
		limit = math.MaxInt
	}
	subjects, err := v.Reader.FindRequestsByKey(ctx, text, limit)
	if err != nil {
		return nil, "", err
	}
	if items, err = readMatches(ctx, v, subjects); err != nil || len(items) > 0 {
		return items, "", err
	}
	return nil, noteOfMiss(requests[0], o.Scan), nil
}

// noteOfMiss says what a search that has found nothing can have missed. first is its first request.
func noteOfMiss(first inspect.FindToken, isScan bool) string {
	var notes []string
	if !isScan {
		as := "An idempotency key is a hash, so"
		if first.Kind == inspect.OtherToken {
			as = "As the evidence of a call or the id of an outbox message,"
		}
		notes = append(notes,
			fmt.Sprintf("%s it was only compared with the first %d unfinished and the latest %d finished records of each state.", as, first.Unfinished, first.Finished),
			fmt.Sprintf("As the key of an HTTP request with a caller, it was compared with the causes of such jobs, and with %d requests.", mostRequests),
			"The command countersign find -scan looks at all.")
	}
	if first.Kind == inspect.ProviderKey { // else an operator would conclude that the other system's record is not ours
		notes = append(notes, "It can still be the key of a step that has never succeeded, because the store may not have that step's name.")
	}
	return strings.Join(notes, " ")
}

// SentWithID returns the messages of relay.Send that have a text as their ID, whatever their key is. No index leads to them.
func SentWithID(ctx context.Context, v *record.View, text string, o Options) ([]model.Item, error) {
	if countersign.CheckIdentity("id", text) != nil {
		return nil, nil
	}
	requests := tokenRequests(text, o)
	subjects, err := v.Reader.FindEffectByToken(ctx, requests[len(requests)-1])
	if err != nil {
		return nil, err
	}
	items, err := readMatches(ctx, v, subjects)
	return slices.DeleteFunc(items, func(i model.Item) bool { return !record.IsSent(i) }), err
}

// searchToken asks the ledger first, because it stores its keys, and has the calls in doubt.
func searchToken(ctx context.Context, v *record.View, req inspect.FindToken) (found []countersign.Subject, err error) {
	if req.Kind == inspect.ProviderKey || req.Kind == inspect.OtherToken {
		if found, err = v.Reader.FindDeliveryByToken(ctx, req); err != nil || len(found) > 0 {
			return found, err
		}
	}
	if req.Kind == inspect.PublicationID || req.Kind == inspect.OtherToken {
		if found, err = v.Reader.FindEffectByToken(ctx, req); err != nil || len(found) > 0 || req.Kind == inspect.PublicationID {
			return found, err
		}
	}
	scopes, err := v.Scopes(ctx)
	if err != nil {
		return nil, err
	}
	return v.Reader.FindJobByToken(ctx, scopes, req)
}

// readMatches reads the first records of a search that the caller may see. A call comes after its job.
func readMatches(ctx context.Context, v *record.View, subjects []countersign.Subject) (items []model.Item, err error) {
	var wanted []model.Item
	for _, s := range subjects[:min(len(subjects), mostOfKind)] {
		if job, isCall := record.JobOfCall(model.Item{Subject: s}); isCall {
			wanted = append(wanted, model.Item{Subject: record.JobSubject(job)})
		}
		wanted = append(wanted, model.Item{Subject: s})
	}
	for _, w := range record.Distinct(wanted) {
		i, err := v.Read(ctx, w.Subject)
		if record.IsGone(err) || (err == nil && i.State == record.StateNotAnswered) { // a job can outlive the request that has recorded it
			continue
		}
		if err != nil {
			return nil, err
		}
		items = append(items, i)
	}
	return items, v.NameJobsOfCalls(ctx, items)
}
