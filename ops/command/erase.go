package command

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/store/engine/storereader"
)

// eraseOptions are the flags that only erase has, and those with which the console gets further rights.
type eraseOptions struct {
	dataSubject         string
	listsWithoutSubject bool
	eraseID             string
	wholeID             bool
	listed              string
	eventStore          string
	allowErase          bool
	allowLimits         bool
}

var eraseCommand = command{
	name: "erase", args: "-data-subject NAME | RECORD... | -id ID", example: `-reason "request 17 of the customer" -dry-run -data-subject customer-9`,
	about:  "Erase personal data: of a person, of single records, or of all that have an id. It deletes answers, dead letters and errors. Owners, jobs and schedules end for good.",
	access: Write, own: (*call).isRecord, most: anyNumber, run: erase, flags: func(o *options, f *flag.FlagSet) {
		acting(o, f)
		singleFlag(f, &o.dataSubject, "data-subject", "erase the records that carry the data subject with this `name`. The exit code is 1 if something remains")
		f.BoolVar(&o.listsWithoutSubject, "without-subject", false, "list the handlers and kinds that have records without a data subject; this reads all records")
		singleFlag(f, &o.eraseID, "id", "erase all records that have this `id`, and what they have caused. The exit code is 1 if something remains")
		singleFlag(f, &o.seen, "seen", "the confirmation `token` that -dry-run has printed: erase only if the records are still those. With -id, it is required if the preview has a warning")
		singleFlag(f, &o.tenant, "tenant", "with -id: only the records of this `namespace`")
		singleFlag(f, &o.listed, "listed", "with -id: decide about the named records, which the erasure has listed. The `decision` is erase, or keep if they are somebody else's")
		f.BoolVar(&o.wholeID, "whole", false, "with -id: leave the names alone that have the id only as a part")
		f.BoolVar(&o.scan, "scan", true, "with -id: read the names of all records; with -scan=false the preview reads only indexes, which is quick and can miss some")
		f.IntVar(&o.limit, "limit", 0, "with -id: refuse an id that has more records than this; the default is 5000")
	},
}

// singleFlag defines a flag that refuses a second value, which would replace the first, and an empty one, as from an unset variable.
func singleFlag(f *flag.FlagSet, target *string, name, usage string) {
	f.Func(name, usage, func(value string) error {
		switch {
		case value == "":
			return errors.New("it is empty")
		case *target != "":
			return errors.New("the flag takes one value: run the command once for each")
		}
		*target = value
		return nil
	})
}

// checkErasedName refuses the marks that a saved list leaves in the value of a flag. Such a name would find nothing,
// which counts as success. White space at the ends, such as a CR, is left to the erasure.
func (c *call) checkErasedName(flagName, name string) error {
	const lineBreaks = "\n\r\u0085\u2028\u2029"
	switch {
	case !utf8.ValidString(name):
		return c.misused(flagName + " has invalid UTF-8: save the list in UTF-8")
	case strings.Contains(name, "\ufeff"):
		return c.misused(flagName + " has a byte order mark: save the list without one")
	case strings.ContainsAny(strings.TrimSpace(name), lineBreaks):
		return c.misused(flagName + " has a line break: run the command once for each line")
	}
	return nil
}

func erase(ctx context.Context, c *call) (isIncomplete bool, err error) {
	if err := cmp.Or(c.checkErasedName("-data-subject", c.dataSubject), c.checkErasedName("-id", c.eraseID)); err != nil {
		return false, err
	}
	query := ops.ErasureQuery{ID: c.eraseID, Tenant: c.tenant, Scan: c.scan, WholeID: c.wholeID, Limit: c.limit}
	isOfSubject := c.dataSubject != "" || c.listsWithoutSubject
	switch {
	case isOfSubject && (query != ops.ErasureQuery{Scan: true} || len(c.args) > 0 || c.listed != ""):
		return false, c.misused("-data-subject and -without-subject take no subjects, no -id, and none of its flags")
	case c.listsWithoutSubject && c.dataSubject == "" && c.seen != "":
		return false, c.misused("-without-subject takes no -seen")
	case isOfSubject:
		return c.eraseDataSubject(ctx)
	case c.listed != "":
		return false, c.decideListed(ctx, query)
	case (c.eraseID == "") == (len(c.args) == 0):
		return false, c.misused("name a person with -data-subject, or else either subjects, or an id with -id")
	case c.eraseID != "":
		return c.eraseByID(ctx, query)
	case query != ops.ErasureQuery{Scan: true}:
		return false, c.misused("-tenant, -whole, -scan and -limit need -id")
	}
	isIncomplete, err = act(ops.Erase)(ctx, c)
	if err != nil && len(c.args) == 1 && !isSubject(c.args[0]) {
		err = fmt.Errorf("%w\nto erase all records that have an id of yours, write -id before it", err)
	}
	return isIncomplete, err
}

func (c *call) eraseByID(ctx context.Context, query ops.ErasureQuery) (isIncomplete bool, err error) {
	if !c.dryRun && (strings.TrimSpace(c.reason) == "" || c.reason == placeholderReason) {
		return false, c.misused("-reason must say why")
	}
	plan, err := ops.PlanErasure(ctx, c.db, query)
	if query.Scan && errors.Is(err, errors.ErrUnsupported) {
		return false, fmt.Errorf("%w\nto erase what can be found without a scan, add -scan=false", err)
	}
	if err != nil {
		return false, err
	}
	var objection string
	switch {
	case plan.IsCut:
		objection = "the id has too many records: if they are all one person's, raise -limit; else try -whole or -tenant"
	case c.dryRun:
		return false, c.printErasurePlan(plan)
	case c.seen != "" && c.seen != plan.Seen:
		objection = "the records are not those that you have seen: read them again"
	case c.seen == "" && len(plan.Warnings) > 0:
		objection = "the preview has a warning: read the records, and add -seen " + plan.Seen
	}
	if objection != "" {
		err := c.printErasurePlan(plan)
		c.complain(&refusedErasureError{objection})
		return true, err
	}
	progress := c.progress()
	outcome, err := ops.EraseAll(ctx, c.db, ops.Decision{Operator: c.operator, Reason: c.reason, Seen: c.seen}, plan, func(erased int) bool {
		progress.print("%d of %d", erased, len(plan.Records))
		return true
	})
	if err != nil && outcome.Erased > 0 {
		return false, fmt.Errorf("the erasure has stopped after %s; run it again, and it finds the rest: %w", wording.Plural(outcome.Erased, "record"), err)
	}
	if err != nil {
		return false, err
	}
	return !outcome.IsComplete, c.printErasureOutcome(outcome)
}

// decideListed erases or keeps the listed records that the arguments name.
func (c *call) decideListed(ctx context.Context, query ops.ErasureQuery) error {
	action := ops.Action(c.listed)
	done, isKnown := map[ops.Action]string{ops.Erase: "erased", ops.Keep: "kept"}[action]
	switch {
	case !isKnown:
		return c.misused("-listed must be erase or keep")
	case query.ID == "" || len(c.args) == 0 || c.seen != "":
		return c.misused("-listed needs -id and the names of listed records, and takes no -seen")
	case strings.TrimSpace(c.reason) == "" || c.reason == placeholderReason:
		return c.misused("-reason must say why")
	}
	var subjects []countersign.Subject
	for _, arg := range c.args {
		subject, err := c.subject(ctx, arg)
		if err != nil {
			return err
		}
		subjects = append(subjects, subject)
	}
	if err := ops.DecideErasure(ctx, c.db, c.decision(action), query, subjects...); err != nil {
		return err
	}
	if c.json {
		return c.printJSON(struct {
			Action   ops.Action            `json:"action"`
			Subjects []countersign.Subject `json:"subjects"`
			DryRun   bool                  `json:"dry_run,omitzero"`
		}{action, subjects, c.dryRun})
	}
	text := "%s %s; erase the id again to complete the erasure\n"
	if c.dryRun {
		text = "%s would be %s; nothing was changed\n"
	}
	_, err := fmt.Fprintf(c.out, text, wording.Plural(len(subjects), "record"), done)
	return err
}

// A refusedErasureError says why the command has not begun an erasure.
type refusedErasureError struct{ objection string }

func (e *refusedErasureError) Error() string { return "nothing was changed, because " + e.objection }

func (e *refusedErasureError) Is(target error) bool { return target == countersign.ErrRefused }

func (c *call) printErasurePlan(plan ops.ErasurePlan) error {
	if c.json {
		return c.printJSON(struct {
			DryRun bool `json:"dry_run"`
			ops.ErasurePlan
		}{true, plan})
	}
	var erasable, blocked []ops.ErasureRecord
	for _, r := range plan.Records {
		if r.Obstacle == "" {
			erasable = append(erasable, r)
		} else {
			blocked = append(blocked, r)
		}
	}
	c.printErasureRecords("Would be erased", erasable)
	c.printErasureRecords("Can't be erased now", blocked)
	c.printLimitsOfErasure(plan)
	c.printSentences("Warnings", plan.Warnings)
	_, err := fmt.Fprintf(c.out, "would erase %d of %s; nothing was changed\n", len(erasable), wording.Plural(len(plan.Records), "record"))
	if len(erasable) > 0 && !plan.IsCut {
		fmt.Fprintf(c.out, "to do it only if they are still the same, replace -dry-run by: -seen %s\n", plan.Seen)
	}
	return err
}

func (c *call) printErasureOutcome(o ops.ErasureOutcome) error {
	if c.json {
		return c.printJSON(o)
	}
	c.printErasureRecords("Remains", o.Remains.Records)
	o.Remains.Unknown = slices.DeleteFunc(o.Remains.Unknown, func(text string) bool { return slices.Contains(o.Remains.Warnings, text) })
	c.printLimitsOfErasure(o.Remains)
	c.printSentences("Warnings", o.Remains.Warnings)
	verdict := "complete: no record that has the id, or to which a stored cause leads, has data any more"
	undecided, _ := splitLeftAlone(o.Remains)
	switch {
	case len(undecided) > 0:
		verdict = fmt.Sprintf("NOT complete: %d remaining, and %d listed. Decide about the listed records, and run this command again", len(o.Remains.Records), len(undecided))
	case len(o.Remains.Records) > 0:
		verdict = fmt.Sprintf("NOT complete: %d remaining. Do what the list says, and run this command again", len(o.Remains.Records))
		if !c.scan {
			verdict += ", without -scan=false"
		}
	case !o.IsComplete:
		verdict = "NOT known to be complete: the search could not follow all causes. Run this command again with a scan"
	case !o.Remains.Scan:
		verdict = "complete, as far as a search without a scan can see"
	}
	if o.Erased == 0 && o.IsComplete && len(o.Remains.LeftAlone) == 0 {
		verdict = "nothing was found"
		if !o.Remains.Scan {
			verdict += ", as far as a search without a scan can see"
		}
	}
	if o.IsComplete && len(o.Remains.LeftAlone) > 0 {
		verdict += ", apart from those that were left alone"
	}
	if o.Erased == 0 && o.IsComplete {
		verdict += ". If you have expected some, check the id"
	}
	_, err := fmt.Fprintf(c.out, "%s erased; %s\n", wording.Plural(o.Erased, "record"), verdict)
	return err
}

// splitLeftAlone returns the records that wait for a decision, and the others that are left alone.
func splitLeftAlone(plan ops.ErasurePlan) (undecided, others []ops.ErasureRecord) {
	for _, r := range plan.LeftAlone {
		if r.MayHaveData {
			undecided = append(undecided, r)
		} else {
			others = append(others, r)
		}
	}
	return undecided, others
}

func (c *call) printLimitsOfErasure(plan ops.ErasurePlan) {
	undecided, others := splitLeftAlone(plan)
	c.printErasureRecords("Listed, because they may have this person's data", undecided)
	if len(undecided) > 0 {
		c.printSentences("To decide about them", []string{
			"Read each one with show -payload. Then repeat this command with its record name and without -seen, and add",
			"-listed erase if it is this person's, or -listed keep if it is somebody else's.",
		})
	}
	c.printErasureRecords("Left alone", others)
	c.printSentences("Not searched", plan.Unknown)
	c.printSentences("Kept by design", plan.Kept)
}

// remedies are the commands for the actions that can remove the obstacle of an erasure.
var remedies = map[ops.Action]string{ops.Retry: "retry", ops.Run: "run", ops.Skip: "skip", ops.Cancel: "cancel", ops.Undo: "undo", ops.Found: "resolve"}

func (c *call) printErasureRecords(heading string, records []ops.ErasureRecord) {
	if len(records) == 0 {
		return
	}
	fmt.Fprintf(c.out, "%s:\n", heading)
	for _, r := range records {
		facts := strings.Join(strings.Fields(r.Title+" "+r.State), " ")
		if r.Tenant != "" && r.Tenant != countersign.DefaultScope().Namespace {
			facts += ", tenant " + r.Tenant
		}
		fmt.Fprintln(c.out, clean(fmt.Sprintf("  %s  %s", r.Subject, facts)))
		if r.Obstacle == "" {
			text := r.Why + " " + r.Consequence
			if r.MayHaveData {
				text = r.Why + " If you erase it: " + r.Consequence
			}
			fmt.Fprintln(c.out, "    "+clean(strings.TrimSpace(text)))
			continue
		}
		fmt.Fprintln(c.out, "    "+clean(r.Obstacle))
		if r.Error != "" {
			fmt.Fprintln(c.out, "    error: "+clean(firstLine(r.Error)))
		}
		var helping []string
		for _, a := range r.Actions {
			if name, helps := remedies[a]; helps {
				helping = append(helping, name)
			}
		}
		if len(helping) > 0 {
			fmt.Fprintf(c.out, "    it offers %s: see %s\n", strings.Join(helping, ", "), c.line("show", string(r.Subject)))
		}
	}
	fmt.Fprintln(c.out)
}

func (c *call) printSentences(heading string, sentences []string) {
	if len(sentences) > 0 {
		fmt.Fprintf(c.out, "%s:\n  %s\n\n", heading, strings.Join(sentences, "\n  "))
	}
}

// printWarnings prints sentences that can have names from the store.
func (c *call) printWarnings(warnings []string) {
	var lines []string
	for _, warning := range warnings {
		lines = append(lines, clean(warning))
	}
	c.printSentences("Warnings", lines)
}

// A subjectErasure is what erase prints for -data-subject, for -without-subject, or for both.
type subjectErasure struct {
	DryRun bool `json:"dry_run,omitzero"`
	*ops.DataSubjectErasure
	WithoutSubject []ops.RecordsWithoutSubject `json:"without_subject,omitzero"`
}

func (c *call) eraseDataSubject(ctx context.Context) (isIncomplete bool, err error) {
	result := subjectErasure{DryRun: c.dryRun}
	if c.dataSubject != "" {
		if !c.dryRun && (strings.TrimSpace(c.reason) == "" || c.reason == placeholderReason) {
			return false, c.misused("-reason must say why")
		}
		progress := c.progress()
		d := c.decision(ops.Erase)
		d.Seen = c.seen
		outcome, err := ops.EraseDataSubject(ctx, c.db, d, c.dataSubject, func(done int) bool {
			progress.print("%s stopped or erased", wording.Plural(done, "record"))
			return true
		})
		if _, isStale := errors.AsType[*ops.ChangedError](err); isStale {
			return true, c.refuseStaleSubject(ctx)
		}
		if err != nil && !c.dryRun && outcome.Erased != (ops.DataSubjectRecords{}) {
			return false, fmt.Errorf("the erasure has stopped; run it again without -seen or with that of a new preview, and it finds the rest: %w", err)
		}
		if err != nil {
			return false, err
		}
		result.DataSubjectErasure = &outcome
		isIncomplete = !c.dryRun && !outcome.IsComplete
	}
	if c.listsWithoutSubject {
		if result.WithoutSubject, err = ops.ListWithoutSubject(ctx, c.db); err != nil {
			return false, err
		}
	}
	if c.json {
		return isIncomplete, c.printJSON(result)
	}
	if c.listsWithoutSubject {
		c.printWithoutSubject(result.WithoutSubject)
	}
	if result.DataSubjectErasure == nil {
		return false, nil
	}
	return isIncomplete, c.printSubjectErasure(*result.DataSubjectErasure, c.dryRun)
}

// refuseStaleSubject prints a new preview, because -seen is not the token of the subject's records.
func (c *call) refuseStaleSubject(ctx context.Context) error {
	preview, err := ops.EraseDataSubject(ctx, c.db, ops.Decision{DryRun: true}, c.dataSubject, nil)
	if err != nil {
		return err
	}
	if c.json {
		err = c.printJSON(subjectErasure{DryRun: true, DataSubjectErasure: &preview})
	} else {
		err = c.printSubjectErasure(preview, true)
	}
	c.complain(&refusedErasureError{"the records are not those that you have seen: read them again"})
	return err
}

func (c *call) printWithoutSubject(groups []ops.RecordsWithoutSubject) {
	var lines []string
	for _, g := range groups {
		lines = append(lines, clean(fmt.Sprintf("%s of %s: %d", g.Records, g.Name, g.Count)))
	}
	if len(lines) == 0 {
		lines = []string{"none"}
	}
	c.printSentences("Records without a data subject, which no erasure of one touches", lines)
}

func (c *call) printSubjectErasure(o ops.DataSubjectErasure, isPreview bool) error {
	heading := "Erased"
	verdict := "complete: no record with this data subject has data any more"
	isEmpty := o.Erased == ops.DataSubjectRecords{} && len(o.Remains) == 0 && len(o.LeftAlone) == 0
	if isPreview {
		heading = "Would be erased"
	}
	switch {
	case isEmpty && (isPreview || o.IsComplete):
		verdict = "nothing was found: no record has this data subject, so nothing was changed"
	case isPreview:
		verdict = "nothing was changed\nto erase only if the records are still the same, run this command without -dry-run, and with: -seen " + o.Seen
	case len(o.Remains) > 0:
		verdict = "NOT complete: do what the list says, and run this command again"
	case !o.IsComplete:
		verdict = "NOT complete: the data subject keeps getting new work. Stop what records it, and run this command again"
	case len(o.LeftAlone) > 0:
		verdict += ", apart from what is left alone: read that list"
	}
	if c.seen != "" && !isPreview && !o.IsComplete {
		verdict += ", with: -seen " + o.Seen
	}
	c.printSentences(heading+" for the data subject with the hash "+o.Hash, []string{
		wording.Plural(o.Erased.Answers, "answer"),
		wording.Plural(o.Erased.Jobs, "job"),
		wording.Plural(o.Erased.OutboxMessages, "outbox message"),
		wording.Plural(o.Erased.Owners, "owner"),
		wording.Plural(o.Erased.Schedules, "schedule"),
		wording.Plural(o.Erased.DeadLetters, "dead letter"),
		wording.Plural(o.Erased.Errors, "error"),
	})
	c.printErasureRecords("The erasure has to wait for", o.Remains)
	c.printErasureRecords("Left alone", o.LeftAlone)
	c.printSentences("Kept by design", o.Kept)
	c.printWarnings(o.Warnings)
	_, err := fmt.Fprintln(c.out, verdict)
	return err
}

var eraseTenantCommand = command{
	name: "erase-tenant", args: "NAMESPACE", example: `-reason "the account was deleted" -dry-run acme`,
	about:  "End all work of a tenant, erase what it has caused, and drop its namespace. The exit code is 1 if something remains.",
	access: Write, min: 1, most: 1, run: eraseTenant, flags: func(o *options, f *flag.FlagSet) {
		acting(o, f)
		singleFlag(f, &o.seen, "seen", "the confirmation `token` that -dry-run has printed for this tenant; required")
		singleFlag(f, &o.eventStore, "event-store", "the `name` of the tenant's event store; required if it could be one of several")
	},
}

func eraseTenant(ctx context.Context, c *call) (isIncomplete bool, err error) {
	if !c.dryRun && (strings.TrimSpace(c.reason) == "" || c.reason == placeholderReason) {
		return false, c.misused("-reason must say why")
	}
	tenant, err := c.tenantToErase(ctx)
	if err != nil {
		return false, err
	}
	d := ops.Decision{Operator: c.operator, Reason: c.reason, Seen: c.seen, DryRun: c.dryRun || c.seen == ""}
	progress := c.progress()
	hasBegun := false
	outcome, err := ops.EraseTenant(ctx, c.db, d, tenant, func(done int) bool {
		hasBegun = true
		progress.print("%s stopped or erased", wording.Plural(done, "record"))
		return true
	})
	if err != nil && hasBegun {
		return false, fmt.Errorf("the erasure has stopped; run it again, and it finds the rest: %w", err)
	}
	if err != nil {
		return false, err
	}
	err = c.printTenantErasure(tenant, outcome, d.DryRun)
	if d.DryRun && !c.dryRun {
		c.complain(&refusedErasureError{"the erasure of a tenant can't be taken back: read the preview, and add -seen " + outcome.Seen})
	}
	return !c.dryRun && !outcome.IsComplete, err
}

// tenantToErase finds the event store of the named tenant. One that has only outbox messages, or was dropped, is in none.
func (c *call) tenantToErase(ctx context.Context) (countersign.Namespace, error) {
	tenant := countersign.Namespace{EventStore: c.eventStore, Name: c.args[0]}
	if tenant.EventStore != "" {
		return tenant, nil
	}
	scopes, err := c.db.ListQueues(ctx)
	if err != nil {
		return tenant, err
	}
	var all, having []string
	for _, scope := range scopes {
		all = append(all, scope.EventStore)
		if scope.Namespace == tenant.Name {
			having = append(having, scope.EventStore)
		}
	}
	withEvents, err := c.eventStoresWith(ctx, tenant.Name)
	if err != nil {
		return tenant, err
	}
	having = append(having, withEvents...)
	if len(having) == 0 {
		having = all
	}
	slices.Sort(having)
	switch having = slices.Compact(having); len(having) {
	case 0:
		return tenant, c.misused("the store has no queue that says where the tenant is: name its event store with -event-store")
	case 1:
		tenant.EventStore = having[0]
		return tenant, nil
	}
	return tenant, c.misused("name the tenant's event store with -event-store: " + clean(strings.Join(having, ", ")))
}

// eventStoresWith also finds a namespace that has events or rows of new_jobs, and no queue. It returns none for a store that can't erase
// a tenant.
func (c *call) eventStoresWith(ctx context.Context, namespace string) ([]string, error) {
	p, isEngine := port.Of(c.db).(inspect.Port)
	if !isEngine {
		return nil, nil
	}
	stores, err := storereader.New(p).ListEventStoresWith(ctx, namespace)
	if err != nil {
		return nil, err
	}
	_, err = inspect.VisitNewJobs(ctx, p, math.MaxInt, func(row inspect.NewJob) {
		if row.Scope.Namespace == namespace && !slices.Contains(stores, row.Scope.EventStore) {
			stores = append(stores, row.Scope.EventStore)
		}
	})
	return stores, err
}

func (c *call) printTenantErasure(tenant countersign.Namespace, o ops.TenantErasure, isPreview bool) error {
	if c.json {
		return c.printJSON(struct {
			DryRun     bool   `json:"dry_run,omitzero"`
			EventStore string `json:"event_store"`
			Tenant     string `json:"tenant"`
			ops.TenantErasure
		}{isPreview, tenant.EventStore, tenant.Name, o})
	}
	c.printSentences(clean(fmt.Sprintf("Found for the tenant %s in the event store %s, besides its events", tenant.Name, tenant.EventStore)), []string{
		wording.Plural(o.Found.Schedules, "schedule"),
		wording.Plural(o.Found.Owners, "owner"),
		fmt.Sprintf("%s, %d unfinished", wording.Plural(o.Found.Jobs, "job"), o.Found.UnfinishedJobs),
		fmt.Sprintf("%s, %d not published", wording.Plural(o.Found.OutboxMessages, "outbox message"), o.Found.UnsentMessages),
		wording.Plural(o.Found.Messages, "received message"),
	})
	c.printErasureRecords("The erasure has to wait for", o.Remains)
	c.printErasureRecords("Left alone", o.LeftAlone)
	c.printSentences("Records without a tenant", o.Unknown)
	c.printSentences("Kept by design", o.Kept)
	c.printWarnings(o.Warnings)
	verdict := "complete: the namespace is dropped, and the records that were found are erased. Records without a tenant stay, and can still run or be sent"
	switch {
	case isPreview:
		verdict = "nothing was changed\nto erase the tenant, run this command without -dry-run, and with: -seen " + o.Seen
	case len(o.Remains) > 0:
		verdict = "NOT complete: the tenant's work is stopped. Do what the list says, and run this command again"
	case !o.IsComplete:
		verdict = "NOT complete: the tenant keeps getting new work. Stop what records it, and run this command again"
	case slices.Contains(o.Warnings, wording.UnknownTenant):
		verdict = "nothing was found: the store has no records of this tenant"
	case len(o.LeftAlone) > 0:
		verdict += ". So can those that are left alone: read that list"
	}
	_, err := fmt.Fprintln(c.out, verdict)
	return err
}
