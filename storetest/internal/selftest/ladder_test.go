package selftest

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/crashes"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// journal is a small durable store: a memory store, and a file with one line for each
// request that changed it. An incomplete last line is ignored.
type journal struct {
	durable.Store
	file  *os.File
	step  func()
	fault string

	mu   sync.Mutex
	held []byte // a line that is written only with the next request
}

// entry is a line of the file: one request.
type entry struct {
	Create  *durable.CreateOwner
	Commit  *durable.Commit
	Advance *durable.AdvanceFence
	Record  *durable.RecordReceipt
}

func openJournal(dir, fault string, step func()) (*journal, error) {
	path := filepath.Join(dir, "journal")
	step()
	data, err := os.ReadFile(path)
	step()
	if err != nil && !os.IsNotExist(err) {
		return nil, err
	}
	whole := data[:bytes.LastIndexByte(data, '\n')+1]
	s := memory.New()
	for line := range bytes.Lines(whole) {
		var e entry
		if err := json.Unmarshal(line, &e); err != nil {
			return nil, err
		}
		switch ctx := context.Background(); {
		case e.Create != nil:
			_, err = s.CreateOwner(ctx, *e.Create)
		case e.Commit != nil:
			_, err = s.CommitOwner(ctx, *e.Commit)
		case e.Advance != nil:
			_, err = s.AdvanceFence(ctx, *e.Advance)
		case e.Record != nil:
			_, err = s.RecordReceipt(ctx, *e.Record)
		}
		if err != nil {
			return nil, err
		}
	}
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := file.Truncate(int64(len(whole))); err != nil {
		return nil, err
	}
	_, err = file.Seek(0, 2)
	return &journal{Store: s, file: file, step: step, fault: fault}, err
}

func (j *journal) Close() error { return j.file.Close() }

// write appends a line in two parts, so that the process can be killed between them.
func (j *journal) write(e entry) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	line, err := json.Marshal(e)
	if err != nil {
		return err
	}
	line = append(line, '\n')
	if j.fault == "acknowledges before it writes" {
		line, j.held = j.held, line
	}
	for _, piece := range [][]byte{line[:len(line)/2], line[len(line)/2:]} {
		j.step()
		if _, err := j.file.Write(piece); err != nil {
			return err
		}
		j.step()
	}
	return nil
}

func (j *journal) CreateOwner(ctx context.Context, req durable.CreateOwner) (durable.Head, error) {
	head, err := j.Store.CreateOwner(ctx, req)
	if err == nil {
		err = j.write(entry{Create: &req})
	}
	return head, err
}

func (j *journal) CommitOwner(ctx context.Context, c durable.Commit) (durable.Committed, error) {
	res, err := j.Store.CommitOwner(ctx, c)
	if err != nil || res.Duplicate {
		return res, err
	}
	if j.fault == "writes a commit in two" && len(c.Effects) > 0 {
		first := c
		first.Effects, first.Receipts = nil, nil
		if err := j.write(entry{Commit: &first}); err != nil {
			return res, err
		}
		// A store with this fault would write the effects in a second line.
		j.step()
		j.step()
		return res, nil
	}
	return res, j.write(entry{Commit: &c})
}

func (j *journal) AdvanceFence(ctx context.Context, req durable.AdvanceFence) (durable.Head, error) {
	head, err := j.Store.AdvanceFence(ctx, req)
	if err == nil && j.fault != "keeps the fence in memory" {
		err = j.write(entry{Advance: &req})
	}
	return head, err
}

func (j *journal) RecordReceipt(ctx context.Context, req durable.RecordReceipt) (durable.ReceiptRecorded, error) {
	res, err := j.Store.RecordReceipt(ctx, req)
	if err == nil && !res.Duplicate {
		err = j.write(entry{Record: &req})
	}
	return res, err
}

func journalLadder(fault string) crashes.Ladder {
	return crashes.Ladder{Open: func(_ context.Context, location string, step func()) (suite.Backend, error) {
		return openJournal(location, fault, step)
	}}
}

func TestCrashLadder(t *testing.T) { crashes.CrashLadder(t, journalLadder("")) }

// CrashLadder must find stores that lose acknowledged requests, and stores that keep a
// part of an unacknowledged one. Each child process runs one of these subtests.
func TestCrashLadderFindsFaults(t *testing.T) {
	for fault, want := range map[string]string{
		"acknowledges before it writes": "the store must hold what was acknowledged",
		"writes a commit in two":        "the store must hold what was acknowledged",
		"keeps the fence in memory":     "the store must hold what was acknowledged",
	} {
		t.Run(strings.ReplaceAll(fault, " ", "_"), func(t *testing.T) {
			if os.Getenv(crashes.LadderTest) != "" {
				crashes.CrashLadder(t, journalLadder(fault)) // the child
				return
			}
			v := verdictOf(t, func(inner suite.T) { crashes.KillAtEachStep(namedT{inner, t.Name()}, journalLadder(fault)) })
			if all := strings.Join(v.Failures, "\n"); !strings.Contains(all, want) {
				t.Fatalf("want a failure with %q, got %q", want, all)
			}
		})
	}
}

// namedT is a recording T with the name of a test that a child process can run.
type namedT struct {
	suite.T
	name string
}

func (l namedT) Name() string { return l.name }

// CrashLadder must fail if the store does not call step.
func TestCrashLadderNeedsSteps(t *testing.T) {
	silent := crashes.Ladder{Open: func(_ context.Context, location string, _ func()) (suite.Backend, error) {
		return openJournal(location, "", func() {})
	}}
	if os.Getenv(crashes.LadderTest) != "" {
		crashes.CrashLadder(t, silent)
		return
	}
	v := verdictOf(t, func(inner suite.T) { crashes.KillAtEachStep(namedT{inner, t.Name()}, silent) })
	if all := strings.Join(v.Failures, "\n"); !strings.Contains(all, "does not call step") {
		t.Fatalf("got %q", all)
	}
}

// A child that fails by itself must not count as killed.
func TestCrashLadderReportsAFailingChild(t *testing.T) {
	failing := crashes.Ladder{Open: func(_ context.Context, location string, step func()) (suite.Backend, error) {
		if os.Getenv(crashes.LadderTest) != "" {
			return nil, os.ErrPermission
		}
		return openJournal(location, "", step)
	}}
	if os.Getenv(crashes.LadderTest) != "" {
		crashes.CrashLadder(t, failing)
		return
	}
	v := verdictOf(t, func(inner suite.T) { crashes.KillAtEachStep(namedT{inner, t.Name()}, failing) })
	if all := strings.Join(v.Failures, "\n"); !strings.Contains(all, "neither killed at its step nor did it finish") || !strings.Contains(all, "permission") {
		t.Fatalf("got %q", all)
	}
}

func TestOnlyTest(t *testing.T) {
	for name, want := range map[string]string{"TestA": "^TestA$", "TestA/b_(c)": `^TestA$/^b_\(c\)$`} {
		if got := crashes.OnlyTest(name); got != want {
			t.Errorf("%s: want %s, got %s", name, want, got)
		}
	}
}
