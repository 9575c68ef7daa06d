package digest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/model"
)

// A Row is a line of a timeline: an entry, a commit of an owner with its events, or a gap.
type Row struct {
	model.Entry
	Events []model.Entry // or the snapshot; only a story with payloads has them

	// Folded is the number of entries that a gap stands for, and 0 in any other row. A gap has the time of the first.
	Folded          int
	HasOnlyChildren bool // each of those entries is the start of a child
}

func (r Row) countEntries() int { return cmp.Or(r.Folded, 1+len(r.Events)) }

// WithMeta adds the metadata of an entry to a text about it.
func WithMeta(text string, e model.Entry) string {
	if e.Meta == "" {
		return text
	}
	return strings.TrimPrefix(text+", meta "+e.Meta, ", ")
}

func isStartOfChild(e model.Entry) bool {
	return (e.What == "child" || e.What == "undo_child") && e.Link != ""
}

// withoutOutcome returns a child's entry with only what was true at its time, which is the child's start.
func withoutOutcome(e model.Entry) model.Entry {
	const state = "started"
	return model.Entry{
		At: e.At, Subject: e.Subject, Stage: e.Stage, What: e.What, Link: e.Link,
		Detail: e.StepLabel + ": " + state, StepLabel: e.StepLabel, StepDetail: state,
	}
}

// IsEventOfOwner reports whether an entry is an event or the snapshot of an owner.
func IsEventOfOwner(e model.Entry) bool {
	return e.Stage == "event" && strings.HasPrefix(string(e.Subject), countersign.OwnerSubject+"/")
}

// Rows returns the entries in their order, with one row for each commit of an owner. The row of a child says only
// that the child has started: see [Flow.OutcomeOf].
func Rows(entries []model.Entry) (rows []Row) {
	type commit struct {
		owner    countersign.Subject
		position uint64
	}
	rowOf := map[commit]int{}
	for _, e := range entries {
		if isStartOfChild(e) {
			e = withoutOutcome(e)
		}
		id := commit{e.Subject, e.Commit}
		if !IsEventOfOwner(e) {
			rowOf[id] = len(rows)
			rows = append(rows, Row{Entry: e})
			continue
		}
		if _, hasRow := rowOf[id]; !hasRow { // its inbox record was pruned, or is left out
			rowOf[id] = len(rows)
			rows = append(rows, Row{Entry: model.Entry{
				At: e.At, Subject: e.Subject, Stage: "commit", What: "handled", Detail: fmt.Sprint("now at position ", e.Commit),
			}})
		}
		row := &rows[rowOf[id]]
		row.Events = append(row.Events, e)
	}
	return rows
}

// EventNames returns the names of a commit's events, as in "item-added ×2, placed". It is empty if none has a name.
func (r Row) EventNames() string {
	names := make([]string, len(r.Events))
	for n, e := range r.Events {
		names[n] = nameOf(e)
	}
	if cmp.Or(names...) == "" {
		return ""
	}
	var runs []string
	for len(names) > 0 {
		length := 1
		for length < len(names) && names[length] == names[0] {
			length++
		}
		run := cmp.Or(names[0], "event")
		if length > 1 {
			run += fmt.Sprint(" ×", length)
		}
		runs = append(runs, run)
		names = names[length:]
	}
	return strings.Join(runs, ", ")
}

// nameOf returns the field "type" of an event in JSON, where durable.Types stores the name, or else "".
func nameOf(e model.Entry) string {
	var event struct{ Type string }
	if e.What != "event" || json.Unmarshal(e.Payload, &event) != nil {
		return ""
	}
	return fmt.Sprintf("%.80s", event.Type)
}
