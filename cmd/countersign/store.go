package main

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

func verify(ctx context.Context, c *call) (found bool, err error) {
	p := c.progress()
	violations, err := engine.Verify(ctx, c.db.engine, func(records int64) { p.print("%d records", records) })
	if err != nil {
		return false, err
	}
	for _, v := range violations {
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
	return false, engine.Export(ctx, c.db.engine, &meter{Writer: c.out, progress: c.progress()})
}

func importAll(ctx context.Context, c *call) (_ bool, err error) {
	in := &meter{Reader: c.in, progress: c.progress()}
	if c.dryRun {
		if err := engine.Import(ctx, memory.New().Store, in); err != nil {
			return false, err
		}
		fmt.Fprintln(c.out, "the export is complete; nothing was imported")
		return false, nil
	}
	db, err := c.open(ctx, creates)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, db.close()) }()
	return false, engine.Import(ctx, db.engine, in)
}

// prunedRecords is [retention.Pruned] in JSON.
type prunedRecords struct {
	Answers  int `json:"answers"`
	Inbox    int `json:"inbox"`
	Effects  int `json:"effects"`
	Jobs     int `json:"jobs"`
	Evidence int `json:"evidence"`
}

func prune(ctx context.Context, c *call) (bool, error) {
	policy := retention.Policy{Answers: time.Duration(c.answers), Inbox: time.Duration(c.inbox), Jobs: time.Duration(c.jobs), Effects: time.Duration(c.effects)}
	if c.dryRun {
		for _, part := range []struct {
			age  age
			what string
		}{
			{c.answers, "answers to messages that were published and answered"}, {c.inbox, "inbox records of messages that were published and handled"},
			{c.jobs, "payloads and errors of jobs that have ended"}, {c.effects, "effects that were published"},
		} {
			if part.age > 0 {
				fmt.Fprintf(c.out, "would delete the %s before %s\n", part.what, time.Now().Add(-time.Duration(part.age)).UTC().Format(time.RFC3339))
			}
		}
		fmt.Fprintln(c.out, "would delete the evidence of deliveries whose contract allows it")
		return false, nil
	}
	p := c.progress()
	text := func(d retention.Pruned) string {
		return fmt.Sprintf("%d answers, %d inbox records, %d effects, %d jobs and the evidence of %d deliveries were deleted", d.Answers, d.Inbox, d.Effects, d.Jobs, d.Evidence)
	}
	all, err := retention.PruneAll(ctx, c.db, policy, func(d retention.Pruned) { p.print("%s", text(d)) })
	if err != nil {
		return false, err
	}
	if c.json {
		return false, c.printJSON(prunedRecords{all.Answers, all.Inbox, all.Effects, all.Jobs, all.Evidence})
	}
	fmt.Fprintln(c.out, text(all))
	return false, nil
}

func migrate(ctx context.Context, c *call) (bool, error) {
	version, current, err := versionOf(ctx, c)
	switch {
	case err != nil:
		return false, err
	case current && c.dryRun:
		fmt.Fprintln(c.out, "-- the tables are up to date") // the output can be run as SQL
		return false, nil
	case current:
		fmt.Fprintln(c.out, "the tables are up to date")
		return false, nil
	case c.dryRun:
		return false, c.printSteps(version)
	}
	db, err := c.open(ctx, creates)
	if err != nil {
		return false, err
	}
	fmt.Fprintf(c.out, "the tables were %s\n", map[bool]string{true: "created", false: "updated"}[version == 0])
	return false, db.close()
}

// versionOf returns the version of the tables, which is 0 if there are none, and whether everything is as this release needs it.
func versionOf(ctx context.Context, c *call) (version int, current bool, err error) {
	isFile := !isPostgres(c.database) && !isMongo(c.database)
	if _, err := os.Stat(c.database); isFile && errors.Is(err, fs.ErrNotExist) {
		return 0, false, nil
	}
	db, err := c.open(ctx, reads)
	if err == nil {
		return 0, true, db.close()
	}
	if old, ok := errors.AsType[*store.SchemaVersionError](err); ok && old.Found < old.Known {
		return old.Found, false, nil
	}
	if _, ok := errors.AsType[*store.UnusableError](err); ok && isFile { // such as the file of an application that is not in WAL mode yet
		if version, readErr := readVersion(ctx, c.database, cmp.Or(c.tables, sqlite.DefaultPrefix)); readErr == nil {
			return version, false, nil
		}
	}
	return 0, false, err
}

// readVersion returns the version of the tables in a SQLite file that can't be opened as a store.
func readVersion(ctx context.Context, name, prefix string) (version int, err error) {
	db, err := sql.Open("sqlite", name)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	var tables int
	if err := db.QueryRowContext(ctx, "SELECT count(*) FROM sqlite_schema WHERE name = ?", prefix+"schema").Scan(&tables); err != nil || tables == 0 {
		return 0, err
	}
	err = db.QueryRowContext(ctx, `SELECT coalesce(max(version), 0) FROM "`+prefix+`schema"`).Scan(&version) // the prefix was checked
	return version, err
}

// printSteps prints the SQL that brings the tables up to date.
func (c *call) printSteps(version int) error {
	var steps []string
	switch {
	case isMongo(c.database):
		fmt.Fprintln(c.out, "would create the missing collections and indexes")
		return nil
	case isPostgres(c.database):
		all := postgres.Migrations()
		if c.tables != "" {
			var err error
			if all, err = postgres.MigrationsInSchema(c.tables); err != nil {
				return err
			}
		}
		for _, s := range all {
			steps = append(steps, s.SQL)
		}
	default:
		all := sqlite.Migrations()
		if c.tables != "" {
			var err error
			if all, err = sqlite.MigrationsWithPrefix(c.tables); err != nil {
				return err
			}
		}
		for _, s := range all {
			steps = append(steps, s.SQL)
		}
		fmt.Fprintln(c.out, "PRAGMA journal_mode = WAL;")
	}
	for _, sql := range steps[version:] {
		fmt.Fprintf(c.out, "BEGIN;\n%s;\nCOMMIT;\n", strings.TrimRight(sql, "; \n"))
	}
	return nil
}
