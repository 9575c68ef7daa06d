package command

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/operating/printable"
	"github.com/countersign/countersign/internal/operating/timetext"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
)

func verify(ctx context.Context, c *call) (found bool, err error) {
	s, err := c.engineOf(c.db)
	if err != nil {
		return false, err
	}
	p := c.progress()
	violations, err := engine.Verify(ctx, s, func(records int64) { p.print("%d records", records) })
	if err != nil {
		return false, err
	}
	for _, v := range violations {
		v.Detail = printable.Advice(v.Detail, c.program.Name)
		if !c.json {
			fmt.Fprintln(c.out, clean(fmt.Sprintf("%s: %s: %s", v.Record, v.Rule, v.Detail)))
		} else if err := c.printJSON(v); err != nil {
			return false, err
		}
	}
	if len(violations) == 0 && !c.json {
		fmt.Fprintln(c.out, "every record keeps the rules")
	}
	return len(violations) > 0, nil
}

func export(ctx context.Context, c *call) (bool, error) {
	s, err := c.engineOf(c.db)
	if err != nil {
		return false, err
	}
	return false, engine.Export(ctx, s, &meter{Writer: c.out, progress: c.progress()})
}

// prunedRecords is [retention.Pruned] in JSON.
type prunedRecords struct {
	Answers  int `json:"answers"`
	Inbox    int `json:"inbox"`
	Effects  int `json:"effects"`
	Jobs     int `json:"jobs"`
	Evidence int `json:"evidence"`
	JobIDs   int `json:"job_ids,omitzero"`
}

func prune(ctx context.Context, c *call) (bool, error) {
	policy := retention.Policy{Answers: time.Duration(c.answers), Inbox: time.Duration(c.inbox), Jobs: time.Duration(c.jobs), Effects: time.Duration(c.effects)}
	policy.JobIDs = time.Duration(c.jobIDs)
	if policy.JobIDs > 0 && policy.Jobs-policy.JobIDs < time.Second { // the same date gives the later flag a slightly greater age
		policy.JobIDs = max(policy.JobIDs, policy.Jobs)
	}
	if err := policy.Check(); err != nil {
		return false, err
	}
	if c.dryRun {
		return false, c.printPolicy()
	}
	c.announcePruning()
	p := c.progress()
	text := func(d retention.Pruned) string {
		jobs := fmt.Sprintf("%d jobs", d.Jobs)
		if policy.JobIDs > 0 {
			jobs += fmt.Sprintf(", %d job ids", d.JobIDs)
		}
		return fmt.Sprintf("%d answers, %d inbox records, %d effects, %s and the evidence of %d deliveries were deleted", d.Answers, d.Inbox, d.Effects, jobs, d.Evidence)
	}
	all, err := retention.PruneAll(ctx, store.Wrap(c.db), policy, func(d retention.Pruned) { p.print("%s", text(d)) })
	if err != nil {
		return false, err
	}
	if c.json {
		return false, c.printJSON(prunedRecords{all.Answers, all.Inbox, all.Effects, all.Jobs, all.Evidence, all.JobIDs})
	}
	fmt.Fprintln(c.out, text(all))
	return false, nil
}

// A prunedKind is a kind of records that prune deletes by age.
type prunedKind struct {
	age        age
	name, what string
}

// prunedKinds returns the kinds for which the call has an age.
func (c *call) prunedKinds() []prunedKind {
	return slices.DeleteFunc([]prunedKind{
		{c.answers, "answers", "answers to messages that were published and answered"},
		{c.inbox, "inbox", "inbox records of messages that were published and handled"},
		{c.jobs, "jobs", "payloads and errors of jobs that have ended"},
		{c.jobIDs, "job_ids", "ids of pruned jobs that have ended"},
		{c.effects, "effects", "effects that were published"},
	}, func(k prunedKind) bool { return k.age == 0 })
}

// String says the age in words, because 6m is easily read as six months.
func (k prunedKind) String() string {
	return fmt.Sprintf("the %s more than %s ago", k.what, timetext.Words(time.Duration(k.age)))
}

// announcePruning prints what prune is about to delete.
func (c *call) announcePruning() {
	for _, k := range c.prunedKinds() {
		sentence := "deleting " + k.String()
		if c.json {
			c.note(sentence)
		} else {
			fmt.Fprintln(c.out, sentence)
		}
	}
}

// printPolicy prints what prune would delete.
func (c *call) printPolicy() error {
	inJSON := map[string]any{"dry_run": true}
	var sentences strings.Builder
	for _, k := range c.prunedKinds() {
		before := time.Now().Add(-time.Duration(k.age)).UTC().Format(time.RFC3339)
		inJSON[k.name+"_before"] = before
		fmt.Fprintf(&sentences, "would delete %s, before %s\n", k, before)
	}
	return c.printResult(sentences.String()+"would delete the evidence of deliveries whose contract allows it", inJSON)
}
