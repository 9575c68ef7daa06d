package record

import (
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/viewer"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

// One rule holds in the console of a tenant: a record is shown, counted and changed only if it has that tenant, or if
// ShowsOwner names its owner. [View.Shows] is that rule. [View.Scopes], [View.FindJob] and [View.Read] apply it by
// themselves. Whatever reads records in another way must ask it.

// StoreOf returns the store behind a console's view of it, or db itself. Its errors are not set yet.
func StoreOf(db store.Backend) Store {
	if console, ok := db.(*viewer.Console); ok {
		return Store{DB: console.Backend, Console: console}
	}
	return Store{DB: db}
}

// HasTenant reports whether the caller is the console of one tenant.
func (s Store) HasTenant() bool { return s.Console != nil && s.Console.Tenant != "" }

// ShowsTenant reports whether the caller may see the records of a namespace.
func (s Store) ShowsTenant(namespace string) bool {
	return !s.HasTenant() || namespace == s.Console.Tenant
}

// ShowsOwner reports whether the caller may see an owner with all that it has stored. The owners that carry the keys of
// relay.Send are shared, so the application is not asked about them.
func (s Store) ShowsOwner(owner string) bool {
	return !s.HasTenant() || (s.Console.ShowsOwner != nil && !reserved.IsOwner(owner) && s.Console.ShowsOwner(owner))
}

// ShowsEffect reports whether the caller may see an outbox message. That of another tenant stays hidden even if its
// owner is shown, because tenants can share an owner.
func (s Store) ShowsEffect(owner, namespace string) bool {
	return s.ShowsTenant(namespace) || (!datasubject.IsTenant(namespace) && s.ShowsOwner(owner))
}

// ShownEffects returns those messages of an owner that the caller may see. It reuses the slice.
func (v *View) ShownEffects(owner string, all []relay.EffectStatus) []relay.EffectStatus {
	if !v.HasTenant() {
		return all
	}
	return slices.DeleteFunc(all, func(e relay.EffectStatus) bool {
		isShown := v.ShowsEffect(owner, e.Origin.Tenant)
		v.noteShown(countersign.NewSubject(countersign.EffectSubject, owner, e.Effect.ID), isShown)
		return !isShown
	})
}

// Shows reports whether the caller may see and change a record. In the console of a tenant, it is false for a
// malformed subject, and for a deleted record whose subject does not tell its tenant.
func (v *View) Shows(ctx context.Context, s countersign.Subject) (bool, error) {
	if !v.HasTenant() {
		return true, nil
	}
	if isShown, isKnown := v.shown[s]; isKnown {
		return isShown, nil
	}
	isShown, err := v.readShown(ctx, s)
	if err != nil && !IsGone(err) {
		return false, err
	}
	isShown = isShown && err == nil
	v.noteShown(s, isShown)
	return isShown, nil
}

func (v *View) noteShown(s countersign.Subject, isShown bool) {
	if v.shown == nil {
		v.shown = map[countersign.Subject]bool{}
	}
	v.shown[s] = isShown
}

func (v *View) readShown(ctx context.Context, s countersign.Subject) (bool, error) {
	kind, names, err := s.Parse()
	if err != nil {
		return false, err
	}
	switch kind {
	case countersign.JobSubject:
		place, err := v.FindJob(ctx, names[0])
		return place != nil, err
	case countersign.TriggerSubject, countersign.ScheduleSubject:
		return v.ShowsTenant(names[1]), nil
	case countersign.PartitionSubject:
		if checkpoints.IsProjection(ObserverOf(names)) {
			return v.ShowsOwner(names[4]), nil
		}
		return v.ShowsTenant(names[1]), nil
	case countersign.EffectSubject:
		e, err := v.ReadEffect(ctx, names[0], names[1])
		return v.ShowsEffect(names[0], e.Origin.Tenant), err
	case countersign.OwnerSubject:
		if reserved.IsOwner(names[0]) {
			return v.hasShownEffect(ctx, names[0])
		}
		return v.ShowsOwner(names[0]), nil
	case countersign.DeliverySubject: // only the calls of jobs and the rows of new_jobs have a tenant
		if job, _, isCall := jobstep.ParseCallKey(names[0]); isCall {
			return v.Shows(ctx, JobSubject(job))
		}
		rows, err := v.readNewJobs(ctx, names)
		return v.ShowsTenant(rows[names[0]].Scope.Namespace), err
	}
	return false, nil
}

// hasShownEffect decides about a key of relay.Send, whose page is the list of the tenant's messages with that key.
func (v *View) hasShownEffect(ctx context.Context, owner string) (bool, error) {
	for req := (relay.ListEffects{Owner: owner, Limit: MostOfOneRead}); ; {
		page, err := v.DB.ListEffects(ctx, req)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(page, func(e relay.EffectStatus) bool { return v.ShowsTenant(e.Origin.Tenant) }) {
			return true, nil
		}
		if len(page) < req.Limit {
			return false, nil
		}
		req.After = page[len(page)-1].Effect.ID
	}
}

// KeepShown returns the values whose records the caller may see. The jobs and calls among them take one read together.
func KeepShown[T any](ctx context.Context, v *View, all []T, subjectOf func(T) countersign.Subject) ([]T, error) {
	if !v.HasTenant() {
		return all, nil
	}
	subjects := make([]countersign.Subject, len(all))
	for n, value := range all {
		subjects[n] = subjectOf(value)
	}
	if err := v.noteShownJobs(ctx, subjects); err != nil {
		return nil, err
	}
	shown := make([]T, 0, len(all))
	for n, value := range all {
		isShown, err := v.Shows(ctx, subjects[n])
		if err != nil {
			return nil, err
		}
		if isShown {
			shown = append(shown, value)
		}
	}
	return shown, nil
}

// noteShownJobs looks for some jobs, and for the jobs of some calls, in the tenant's queues.
func (v *View) noteShownJobs(ctx context.Context, subjects []countersign.Subject) error {
	wanted := map[string]bool{}
	for _, s := range subjects {
		id, isOfJob := JobOfCall(model.Item{Subject: s})
		if kind, names, _ := s.Parse(); kind == countersign.JobSubject {
			id, isOfJob = names[0], true
		}
		_, isKnown := v.shown[JobSubject(id)]
		if isOfJob && !isKnown && len(id) == JobIDDigits && IsHex(id) {
			wanted[id] = true
		}
	}
	if len(wanted) == 0 {
		return nil
	}
	scopes, err := v.Scopes(ctx)
	if err != nil {
		return err
	}
	var places []occurrence.ReadOccurrence
	for id := range wanted {
		v.noteShown(JobSubject(id), false)
		for _, scope := range scopes {
			places = append(places, occurrence.ReadOccurrence{Scope: scope, ID: id})
		}
	}
	for some := range slices.Chunk(places, MostOfOneRead) {
		jobs, err := v.Reader.FindJobsAt(ctx, some)
		if err != nil {
			return err
		}
		for _, job := range jobs {
			v.noteShown(JobSubject(job.ID), true)
		}
	}
	return nil
}

// ShownItems is [KeepShown] for items that the view has read. It reads nothing for those that name their tenant.
func (v *View) ShownItems(ctx context.Context, items []model.Item) ([]model.Item, error) {
	if !v.HasTenant() {
		return items, nil
	}
	for _, i := range items {
		if kind, names, _ := i.Subject.Parse(); kind == countersign.EffectSubject {
			v.noteShown(i.Subject, v.ShowsEffect(names[0], i.Tenant))
		} else if i.Tenant != "" {
			v.noteShown(i.Subject, v.ShowsTenant(i.Tenant))
		}
	}
	return KeepShown(ctx, v, items, func(i model.Item) countersign.Subject { return i.Subject })
}

// RequireShown returns [ErrUnknown] for a record that [View.Shows] hides.
func (v *View) RequireShown(ctx context.Context, s countersign.Subject) error {
	isShown, err := v.Shows(ctx, s)
	if err == nil && !isShown {
		return v.UnknownError(s)
	}
	return err
}

// RequireChangeable is [View.RequireShown] before an action. A tenant can't change a key of relay.Send, which others
// can share, and no console changes the effects of an owner that a wrapper hides.
func (v *View) RequireChangeable(ctx context.Context, s countersign.Subject) error {
	if err := v.RequireShown(ctx, s); err != nil {
		return err
	}
	kind, names, _ := s.Parse()
	isHidden := kind == countersign.OwnerSubject && !v.ShowsOwner(names[0])
	var err error
	if kind == countersign.EffectSubject {
		isHidden, err = v.WrapperHidesFromConsole(ctx, names[0])
	}
	if isHidden {
		return v.UnknownError(s)
	}
	return err
}

// CheckQueues is [viewer.CheckQueues] for a call that finds records without going through their queues. The
// console has made that check at the start of its request.
func (s Store) CheckQueues(ctx context.Context) error {
	if s.Console != nil {
		return nil
	}
	return viewer.CheckQueues(ctx, s.DB)
}

// WrapperHidesOwner reports whether a wrapper calls an owner unknown, or refuses it with an error of its own. Behind a
// wrapper, each call takes a request.
func (v *View) WrapperHidesOwner(ctx context.Context, id string) (bool, error) {
	if port.IsUnwrapped(v.DB) {
		return false, nil
	}
	_, err := v.DB.LoadOwner(ctx, durable.LoadOwner{Owner: id, Parts: &durable.Parts{}})
	isOfWrapper := err != nil && countersign.KindOf(err) == nil && ctx.Err() == nil // such as its own "forbidden"
	if _, isUnknown := errors.AsType[*durable.UnknownOwnerError](err); isUnknown || isOfWrapper {
		return true, nil
	}
	return false, err
}

// WrapperHidesFromConsole reports whether the console must leave the effects of an owner alone, because a wrapper
// hides or refuses that owner. A program still reaches them by their subjects.
func (v *View) WrapperHidesFromConsole(ctx context.Context, owner string) (bool, error) {
	if v.Console == nil || reserved.IsOwner(owner) {
		return false, nil
	}
	isHidden, err := v.WrapperHidesOwner(ctx, owner)
	if errors.Is(err, countersign.ErrRefused) {
		return true, nil
	}
	return isHidden, err
}
