package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/commandhook"
	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/countersign/countersign/internal/operating/printable"
	"github.com/countersign/countersign/internal/operating/timetext"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
)

func verify(ctx context.Context, c *call) (found bool, err error) {
	s, err := c.engineOf(c.db)
	if err != nil {
		return false, err
	}
	p := c.progress()
	violations, err := storeadmin.Verify(ctx, s, func(records int64) { p.print("%d records", records) })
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
	return false, storeadmin.Export(ctx, s, &meter{Writer: c.out, progress: c.progress()})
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

// standardInput is the name of the input as a file.
const standardInput = "-"

func importAll(ctx context.Context, c *call) (_ bool, err error) {
	if err := c.checkNewDatabase(); err != nil {
		return false, err
	}
	in := c.in
	if len(c.args) > 0 && c.args[0] != standardInput {
		if connstring.Is(c.args[0]) && !exists(c.args[0]) {
			return false, c.misused("the database comes first, and then the file")
		}
		file, err := os.Open(c.args[0]) // before the database, so that a wrong path creates nothing
		if errors.Is(err, os.ErrNotExist) {
			return false, fmt.Errorf("%w: the last argument must be the export, and the database comes before it", err)
		}
		if err != nil {
			return false, err
		}
		defer func() { _ = file.Close() }() // it was only read
		in = file
	}
	metered := &meter{Reader: in, progress: c.progress()}
	if file, ok := in.(*os.File); ok && isRegular(file) && !c.dryRun {
		in = exportFile{metered, file}
	} else {
		in = metered
	}
	if c.dryRun {
		if err := storeadmin.Import(ctx, memory.New().Store, in); err != nil {
			return false, err
		}
		return false, c.printResult("the export is complete; nothing was imported", result{Result: "imported", DryRun: true})
	}
	db, err := c.open(ctx, Create)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	target, err := c.engineToFill(db)
	if err != nil {
		return false, err
	}
	if err := storeadmin.Import(ctx, target, in); err != nil || !c.json {
		return false, err
	}
	return false, c.printJSON(result{Result: "imported"})
}

func isRegular(file *os.File) bool {
	info, err := file.Stat()
	return err == nil && info.Mode().IsRegular()
}

// An exportFile lets [storeadmin.Import] read a file twice.
type exportFile struct {
	*meter
	file *os.File
}

// Seek implements [io.Seeker].
func (f exportFile) Seek(offset int64, whence int) (position int64, err error) {
	f.bytes, err = f.file.Seek(offset, whence)
	return f.bytes, err
}

func migrate(ctx context.Context, c *call) (bool, error) {
	if err := c.checkNewDatabase(); err != nil {
		return false, err
	}
	if c.program.isBuiltin() {
		return false, commandhook.Of(&c.program).Migrate(ctx, c.migration())
	}
	db, err := c.open(ctx, Create)
	if err != nil {
		return false, err
	}
	// The backend does not say whether it has changed anything.
	return false, errors.Join(c.printResult("the tables are now up to date", result{Result: "migrated"}), db.Close())
}

// migration returns what the hook needs of the call.
func (c *call) migration() commandhook.Migration {
	return commandhook.Migration{
		Database: c.database,
		Tables:   c.tables,
		DryRun:   c.dryRun,
		Shard:    c.shard,
		Backfill: c.backfill,
		Open:     func(ctx context.Context) (io.Closer, error) { return c.open(ctx, Read) },
		Create:   func(ctx context.Context) (io.Closer, error) { return c.open(ctx, Create) },
		Print:    func(sentence string, r result) error { return c.printResult(sentence, r) },
		Note:     c.note,
		Misused:  c.misused,
	}
}

func confirmKeys(ctx context.Context, c *call) (_ bool, err error) {
	switch {
	case c.keys == "":
		return false, c.misused("-keys must name the database that has the keys")
	case c.reason == "" || c.reason == placeholderReason:
		return false, c.misused("-reason must say why")
	}
	other := call{command: c.command, options: options{tables: c.keysTables, json: c.json}, program: c.program, names: c.names, errs: c.errs}
	other.database, err = c.names.Normalise(c.keys)
	if err != nil {
		return false, fmt.Errorf("the key store: %w", err)
	}
	if err := other.checkConnectionStrings(); err != nil {
		return false, err
	}
	keys, err := other.open(ctx, Write)
	if err != nil {
		return false, fmt.Errorf("the key store: %w", err)
	}
	defer func() { err = errors.Join(err, keys.Close()) }()
	req := countersign.ConfirmKeyStore{Keys: store.Wrap(keys), Replace: c.replace, Operator: c.operator, Reason: c.reason}
	if err := store.Wrap(c.db).ConfirmKeyStore(ctx, req); err != nil {
		return false, err
	}
	return false, c.printResult("the store is bound to this key store", result{Result: "bound"})
}

var repairRetentionCommand = command{
	name: "repair-retention", about: "Accept new messages again after the clock was ahead. It lowers the retention watermarks that are in the future.", example: `-reason "the clock was a year ahead" shop.db`,
	access: Write, run: repairRetention, flags: acting,
}

// A loweredMark is an [ops.LoweredMark] in JSON.
type loweredMark struct {
	ops.LoweredMark
	DryRun bool `json:"dry_run,omitzero"`
}

func repairRetention(ctx context.Context, c *call) (bool, error) {
	if !c.dryRun && (c.reason == "" || c.reason == placeholderReason) {
		return false, c.misused("-reason must say why")
	}
	marks, err := ops.RepairRetention(ctx, c.db, ops.RetentionRepair{Operator: c.operator, Reason: c.reason, DryRun: c.dryRun, NotBefore: time.Now()})
	verb := "lowered"
	if c.dryRun {
		verb = "would lower"
	}
	for _, m := range marks {
		sentence := fmt.Sprintf("%s the watermark of %s %q from %s to %s", verb, m.Kind, m.Name, m.From.Format(time.RFC3339), m.To.Format(time.RFC3339))
		if printErr := c.printResult(sentence, loweredMark{m, c.dryRun}); printErr != nil {
			return false, errors.Join(err, printErr)
		}
	}
	if len(marks) == 0 && err == nil && !c.json {
		fmt.Fprintln(c.out, "no retention watermark is in the future")
	}
	return false, err
}
