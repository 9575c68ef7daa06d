package main

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"strconv"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/timetext"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/retention"
)

const (
	day = 24 * time.Hour

	shortestPeriod = time.Minute
)

// longPeriod matches days or weeks. The number of digits keeps the time within a [time.Duration].
var longPeriod = regexp.MustCompile(`^(\d{1,4})([dw])$`)

// A period is the value of -keep and the like. It is 0 if the operator has not decided.
type period time.Duration

// String implements [flag.Value].
func (p *period) String() string { return time.Duration(*p).String() }

// Set implements [flag.Value].
func (p *period) Set(text string) error {
	length, _ := time.ParseDuration(text) // 0 after an error
	if match := longPeriod.FindStringSubmatch(text); match != nil {
		days, _ := strconv.Atoi(match[1]) // it has only digits
		if match[2] == "w" {
			days *= 7
		}
		length = time.Duration(days) * day
	}
	if text == "forever" {
		length = app.Forever
	}
	if length < shortestPeriod {
		return errors.New("it must be like 12h, 30d, 4w or forever, and at least a minute")
	}
	*p = period(length)
	return nil
}

// limit returns the period as a policy has it, where 0 is for ever.
func (p *period) limit() time.Duration {
	if time.Duration(*p) == app.Forever {
		return 0
	}
	return time.Duration(*p)
}

func (c *config) policy() retention.Policy {
	p := retention.Policy{Jobs: c.keep.limit(), JobIDs: c.keepJobIDs.limit(), Interval: time.Duration(c.pruneInterval)}
	if p.Jobs > 0 { // "forever" differs from the default, which frees the ids of ticks with their jobs
		p.JobIDs = time.Duration(c.keepJobIDs)
	}
	return p
}

func (c *config) checkRetention() error {
	switch p := c.policy(); {
	case p.JobIDs > 0 && (p.Jobs == 0 || p.JobIDs < p.Jobs):
		return errors.New("-keep-job-ids needs a -keep that is not longer: only a deleted job loses its id")
	case p.Interval > 0 && p.Jobs == 0:
		return errors.New("-prune-interval needs a -keep that deletes jobs")
	}
	return nil
}

// logRetention says the periods in words, because 6m is easily read as six months.
func logRetention(ctx context.Context, p retention.Policy, log *slog.Logger) {
	if p.Jobs == 0 {
		return
	}
	periods := []any{"keep", timetext.Words(p.Jobs)}
	if p.JobIDs > 0 && p.JobIDs != app.Forever {
		periods = append(periods, "keep_job_ids", timetext.Words(p.JobIDs))
	}
	if p.Interval > 0 {
		periods = append(periods, "prune_interval", timetext.Words(p.Interval))
	}
	log.InfoContext(ctx, "server: finished jobs are deleted after a period", periods...)
}

// pruneJobs deletes finished jobs until ctx ends. It leaves answers and outbox messages alone: no remote call makes them, so they
// belong to a Go service, which knows how long it needs them.
func pruneJobs(ctx context.Context, db retention.Store, keep period, policy retention.Policy, log *slog.Logger) {
	switch time.Duration(keep) {
	case app.Forever:
		if err := noteJobsForEver(ctx, db); err != nil && ctx.Err() == nil {
			log.WarnContext(ctx, "server: -keep forever could not be recorded, so status may say that pruning has stopped", "error", err)
		}
	case 0:
		log.WarnContext(ctx, "server: finished jobs are never deleted, so the database grows: pass -keep 30d, or -keep forever")
	default:
		err := retention.Run(ctx, db, policy, log)
		if ctx.Err() == nil {
			log.ErrorContext(ctx, "server: retention has stopped", "error", err)
		}
	}
}

// noteJobsForEver records that a server has started which prunes nothing on purpose, so that operators are not warned
// of the end of an earlier policy for jobs. It does nothing if the store is not built on the engine.
func noteJobsForEver(ctx context.Context, db any) error {
	noter, canNote := port.Of(db).(inspect.ForEverNoter)
	if !canNote {
		return nil
	}
	return noter.NoteForEver(ctx, inspect.JobRecords, inspect.JobIDRecords, inspect.EvidenceRecords)
}
