package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/search"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// An Act is an entry of the audit log as operators read it. See [model.Act] for the fields.
type Act = model.Act

const (
	// The audit log is ordered by time, and has no other index. So a filter passes over acts: at most so many for a page, in reads
	// of the second size.
	mostActsSearched = 10_000
	actsOfOneRead    = 2_000

	// shortestJobPrefix is how many digits of its id name a job, as in [Search].
	shortestJobPrefix = 4
)

// An ActFilter chooses acts of the audit log. An act must fit all fields that are set. The zero value chooses all, the oldest first.
type ActFilter struct {
	Operator string // the whole name; case matters
	Action   Action // as the log has it, also one of your own. [Abort] is there as [Cancel], and chooses the same

	// Record is a subject, or an id of yours as for [Find]. An id finds only records that are still stored. The acts of a job include
	// those on its calls, those of an owner those on its outbox messages, those of a message those on its dead letters, and those of
	// a named limit those on its keys. The id in a job's subject can be shortened.
	Record string

	Since time.Time // only acts of this time or later
	Until time.Time // only entries before this time

	Newest bool   // the newest act comes first
	Limit  int    // 0 is [audit.DefaultPageLimit]; at most [audit.MaxPageLimit]
	After  string // Next of the page before, with the same filter
}

// An ActPage is a page of [ListActs].
type ActPage struct {
	Acts []Act  `json:"acts"`
	Next string `json:"next,omitzero"` // where the next page begins; empty if there is none

	// IsCut says that the search has stopped before the page was full, and before the end of the log. Go on with Next.
	IsCut bool `json:"cut,omitzero"`
}

// ListActs returns a page of the acts that a filter chooses, each with its [Act].Title. It looks at no more than 10,000
// acts of the filter's period, so a page can be short or empty although more acts fit: see [ActPage].IsCut.
//
// A wrong filter gets a [*countersign.MalformedError] or a [*countersign.LimitError].
func ListActs(ctx context.Context, db store.Backend, f ActFilter) (ActPage, error) {
	if err := errors.Join(check(ctx, db), f.check()); err != nil {
		return ActPage{}, err
	}
	s := actSearch{db: db, filter: f, limit: cmp.Or(f.Limit, audit.DefaultPageLimit), next: f.After}
	if shown := storeOf(db); shown.HasTenant() {
		var err error
		if s.tenant, err = record.NewView(ctx, shown); err != nil {
			return ActPage{}, err
		}
	}
	if err := s.findSubjects(ctx); err != nil {
		return ActPage{}, err
	}
	if err := s.fillPage(ctx); err != nil {
		return ActPage{}, err
	}
	acts, err := nameActs(ctx, db, s.found)
	if err != nil {
		return ActPage{}, err
	}
	return ActPage{Acts: append([]Act{}, acts...), Next: s.next, IsCut: s.next != "" && len(acts) < s.limit}, nil
}

func (f ActFilter) check() error {
	if !f.Until.IsZero() && f.Until.Before(f.Since) {
		return &countersign.MalformedError{Field: "until", Reason: "is before since"}
	}
	return cmp.Or(
		valid.Text("operator", f.Operator, countersign.MaxIdentityBytes),
		valid.Text("action", string(f.Action), countersign.MaxIdentityBytes),
		valid.Text("record", f.Record, audit.MaxReasonBytes),
		audit.ListActs{Since: f.Since, Until: f.Until, Limit: f.Limit}.Check(),
	)
}

// An actSearch is one call of [ListActs]. It reads only through the store's public method, so a wrapper can hide acts.
type actSearch struct {
	db       store.Backend
	tenant   *record.View // nil unless the console of one tenant asks
	filter   ActFilter
	subjects map[countersign.Subject]bool // that the filter's Record stands for
	limit    int

	found []audit.Act
	next  string // the store's cursor behind the last act that was looked at
}

func (s *actSearch) findSubjects(ctx context.Context) error {
	subject := countersign.Subject(s.filter.Record)
	s.subjects = map[countersign.Subject]bool{}
	s.addSubject(subject) // an application can record any text as a subject
	if countersign.CheckIdentity("record", s.filter.Record) != nil {
		return nil
	}
	if _, _, err := subject.Parse(); err == nil {
		return nil
	}
	items, err := search.Find(ctx, storeOf(s.db), s.filter.Record)
	for _, i := range items {
		s.addSubject(i.Subject)
	}
	return err
}

// addSubject also adds the delivery of a message, because the acts on its dead letters have that subject.
func (s *actSearch) addSubject(subject countersign.Subject) {
	s.subjects[subject] = true
	if kind, names, err := subject.Parse(); err == nil && kind == countersign.MessageSubject {
		s.subjects[record.DeliverySubject(deadletter.Message{Handler: names[0], ID: names[1]}.Key())] = true
	}
}

// isSentWithID reports whether a subject is that of a message of relay.Send with an ID.
func isSentWithID(subject countersign.Subject, id string) bool {
	kind, names, err := subject.Parse()
	return err == nil && kind == countersign.EffectSubject && reserved.IsOwner(names[0]) && names[1] == id
}

// fillPage reads until the page is full, the log ends, or it has looked at enough acts.
//
// The store has a cursor only for the end of a read. So if the page fills up before that, the same read is made again with a limit
// that ends it there.
func (s *actSearch) fillPage(ctx context.Context) error {
	f := s.filter
	wholeRead := actsOfOneRead
	if f.Operator == "" && f.Action == "" && f.Record == "" && s.tenant == nil {
		wholeRead = s.limit
	}
	req := audit.ListActs{Since: f.Since, Until: f.Until, Newest: f.Newest, After: s.next, Limit: wholeRead}
	for left := mostActsSearched; left > 0 && len(s.found) < s.limit; {
		page, err := s.db.ListActs(ctx, req)
		if err != nil {
			return err
		}
		fitting, used, err := s.choose(ctx, page.Acts)
		if err != nil {
			return err
		}
		if used < min(len(page.Acts), req.Limit) {
			req.Limit = used
			continue
		}
		s.found = append(s.found, fitting...)
		s.next = page.Next
		if s.next == "" {
			break
		}
		left -= req.Limit
		req.After = s.next
		req.Limit = min(wholeRead, left)
	}
	return nil
}

// choose returns as many fitting acts as the page has room for, and how many acts it has needed for that.
func (s *actSearch) choose(ctx context.Context, acts []audit.Act) (fitting []audit.Act, used int, err error) {
	var indexes []int
	for n, a := range acts {
		if s.fits(a) {
			indexes = append(indexes, n)
		}
	}
	if s.tenant != nil {
		indexes, err = record.KeepShown(ctx, s.tenant, indexes, func(n int) countersign.Subject { return acts[n].Subject })
	}
	for _, n := range indexes {
		if len(s.found)+len(fitting) == s.limit {
			return fitting, n, nil
		}
		fitting = append(fitting, acts[n])
	}
	return fitting, len(acts), err
}

func (s *actSearch) fits(a audit.Act) bool {
	f := s.filter
	switch {
	case f.Operator != "" && a.Operator != f.Operator:
		return false
	case f.Action != "" && Action(a.Action) != f.Action && (f.Action != Abort || Action(a.Action) != Cancel):
		return false
	case !f.Until.IsZero() && !a.At.Before(f.Until): // a store from outside may not know the field
		return false
	}
	return f.Record == "" || s.isAboutRecord(a)
}

func (s *actSearch) isAboutRecord(a audit.Act) bool {
	if s.subjects[a.Subject] || s.subjects[ownerOfEffect(a.Subject)] || isSentWithID(a.Subject, s.filter.Record) {
		return true
	}
	if key, _ := inspect.ParseLimitSubject(a.Subject); key.HasKey {
		return s.subjects[inspect.LimitAddress{EventStore: key.EventStore, Name: key.Name}.Subject()]
	}
	job, _ := jobOfAct(record.ActOf(a))
	if job == "" {
		return false
	}
	prefix, isJob := strings.CutPrefix(s.filter.Record, countersign.JobSubject+"/")
	isShortened := isJob && len(prefix) >= shortestJobPrefix && strings.HasPrefix(job, strings.ToLower(prefix))
	return isShortened || s.subjects[record.JobSubject(job)]
}

const (
	// A subject does not say in which queue its job is, so each id is looked for in all of them.
	mostPlacesOfActs = 20_000

	mostActs = 500 // that are named together
)

// nameActs adds your own ids to acts on jobs, flows, calls and outbox messages: see [Act].Title. The log does not store
// them, so a record that was erased or deleted has no title. Neither has any record of a backend without the engine.
//
// Each 500 acts take a fixed number of statements. Their jobs are looked for in each tenant, at most 20,000 times in all. So with
// very many tenants only the first acts get a title.
func nameActs(ctx context.Context, db store.Backend, acts []audit.Act) ([]Act, error) {
	if err := check(ctx, db); err != nil || len(acts) == 0 {
		return nil, err
	}
	v, err := record.NewView(ctx, storeOf(db))
	if err != nil {
		return nil, err
	}
	named := make([]Act, len(acts))
	erased := map[countersign.Subject]bool{}
	for n, a := range acts {
		named[n] = record.ActOf(a)
		if Action(a.Action) == Erase {
			erased[a.Subject] = true
		}
	}
	for n, a := range named {
		named[n].IsGone = erased[a.Subject] || erased[ownerOfEffect(a.Subject)]
		if record.IsReplayOfProjection(Action(a.Action), a.Subject) {
			named[n].Title = titleOfReplay(a.Subject)
		}
	}
	for some := range slices.Chunk(named, mostActs) {
		if err := nameJobActs(ctx, v, some); err != nil {
			return nil, err
		}
		if err := nameEffectActs(ctx, v.Reader, some); err != nil {
			return nil, err
		}
	}
	return named, nil
}

// titleOfReplay names the observer of a projection, and says what its replay has not done.
func titleOfReplay(partition countersign.Subject) string {
	_, names, _ := partition.Parse()
	return fmt.Sprintf("%s (%s)", record.ObserverOf(names).Name, record.ProjectionReplayNote)
}

// ownerOfEffect returns "" for another kind of subject.
func ownerOfEffect(s countersign.Subject) countersign.Subject {
	kind, names, err := s.Parse()
	if err != nil || kind != countersign.EffectSubject {
		return ""
	}
	return record.OwnerSubject(names[0])
}

// jobOfAct returns the job that an act is about, and the words that come before its title.
func jobOfAct(a Act) (id, prefix string) {
	kind, names, err := a.Subject.Parse()
	switch {
	case err != nil:
	case kind == countersign.JobSubject:
		id = names[0]
	case kind == countersign.DeliverySubject:
		if job, step, isCall := jobstep.ParseCallKey(names[0]); isCall {
			return job, "call " + inspect.StepLabel(step) + " of "
		}
		id = record.JobOf(names[0])
		prefix = "call " + record.GateOf(names[0]) + " of "
	}
	if len(id) != record.JobIDDigits || !record.IsHex(id) {
		return "", ""
	}
	return id, prefix
}

// jobNames are the jobs that were looked for, by their ids.
type jobNames struct {
	jobs   map[string]occurrence.Occurrence
	erased []string
}

func nameJobActs(ctx context.Context, v *record.View, acts []Act) error {
	var ids []string
	for _, a := range acts {
		if id, _ := jobOfAct(a); id != "" && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	names, err := readJobNames(ctx, v, ids)
	for n, a := range acts {
		id, prefix := jobOfAct(a)
		acts[n].IsGone = a.IsGone || slices.Contains(names.erased, id)
		if o := names.jobs[id]; o.ID != "" && !acts[n].IsGone {
			acts[n].Title = prefix + names.titleOf(o)
		}
	}
	return err
}

// readJobNames reads some jobs, and the parents of those that are children. Only the first of a family has an id of the user.
func readJobNames(ctx context.Context, v *record.View, ids []string) (jobNames, error) {
	names := jobNames{jobs: map[string]occurrence.Occurrence{}}
	for generation := 0; generation < record.MostGenerations && len(ids) > 0; generation++ {
		scopes, err := v.Scopes(ctx)
		if err != nil || len(scopes) == 0 {
			return names, err
		}
		jobs, erased, err := v.Reader.NameJobs(ctx, scopes, ids[:min(len(ids), mostPlacesOfActs/len(scopes))])
		if err != nil {
			return names, err
		}
		names.erased = append(names.erased, erased...)
		parents := map[string]bool{}
		for _, o := range jobs {
			names.jobs[o.ID] = o
			if parent, _, isChild := jobstep.ParseChildID(o.IdempotencyID); isChild {
				parents[parent] = true
			}
		}
		ids = slices.Sorted(maps.Keys(parents))
	}
	return names, nil
}

func (n jobNames) titleOf(o occurrence.Occurrence) string {
	id, step, isChild := jobstep.ParseChildID(o.IdempotencyID)
	if parent := n.jobs[id]; isChild && parent.ID != "" {
		return fmt.Sprintf("%s %s of %s", inspect.Label(o.Trigger), inspect.StepLabel(step), n.titleOf(parent))
	}
	return record.TitleOf(o)
}

func nameEffectActs(ctx context.Context, reader inspect.Reader, acts []Act) error {
	effects := map[countersign.Subject]inspect.EffectRef{}
	for _, a := range acts {
		kind, names, err := a.Subject.Parse()
		if err != nil || kind != countersign.EffectSubject {
			continue
		}
		if durable.CheckOwner(names[0]) == nil && countersign.CheckIdentity("id", names[1]) == nil { // an application can record any subject
			effects[a.Subject] = inspect.EffectRef{Owner: names[0], ID: names[1]}
		}
	}
	if len(effects) == 0 {
		return nil
	}
	kinds, err := reader.NameEffects(ctx, slices.Collect(maps.Values(effects)))
	for n, a := range acts {
		e, isEffect := effects[a.Subject]
		kind, isStored := kinds[e]
		switch {
		case !isEffect:
		case !isStored: // its erasure can be on another page of the log
			acts[n].IsGone = true
		case a.IsGone:
		case reserved.KeyOf(e.Owner) == "":
			acts[n].Title = fmt.Sprintf("outbox message %s %s", kind, e.ID)
		default:
			acts[n].Title = fmt.Sprintf("outbox message %s of %s", kind, reserved.KeyOf(e.Owner))
		}
	}
	return err
}
