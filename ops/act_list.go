package ops

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/internal/valid"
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
