package inspect

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/occurrence"
)

// NewJobs has the operations for the rows of the table new_jobs. A row is pending or refused, and has the same key in both states: that
// of its dead letter. So whoever erases a key does not race with the refusal of its row.
//
// A row only moves forward: from pending to refused, and from both to a job. A search that reads in this order misses nothing.
type NewJobs interface {
	// CountNewJobs counts a limited number of rows in each state.
	CountNewJobs(ctx context.Context) (NewJobCounts, error)

	// ListNewJobs returns a page of the rows in one state. next is empty after the last page.
	ListNewJobs(ctx context.Context, req ListNewJobs) (rows []NewJob, next string, err error)

	// ReadNewJobs returns the rows that have these keys, by their keys.
	ReadNewJobs(ctx context.Context, keys []string) (map[string]NewJob, error)

	// DeleteNewJobs deletes rows in either state, like the methods of [Eraser].
	DeleteNewJobs(ctx context.Context, keys []string) error

	// ReplayNewJob records the job of a refused row, deletes its letter, and records the act, in one transaction. If the row is still
	// refused, the error says why.
	ReplayNewJob(ctx context.Context, key string, by deadletter.Operator) (found bool, err error)
}

// ListNewJobs is the request of [NewJobs.ListNewJobs].
type ListNewJobs struct {
	Refused bool
	After   string
	Limit   int // must be positive
}

// newJobsOfPage is how many rows [VisitNewJobs] reads at once.
const newJobsOfPage = 1_000

// VisitNewJobs visits the pending rows, and then the refused ones. It stops in each state with the page that reaches most.
func VisitNewJobs(ctx context.Context, table NewJobs, most int, visit func(NewJob)) (isCut bool, _ error) {
	for _, isRefused := range []bool{false, true} {
		req := ListNewJobs{Refused: isRefused, Limit: newJobsOfPage}
		for read := 0; read < most; read += req.Limit {
			rows, next, err := table.ListNewJobs(ctx, req)
			if err != nil {
				return false, err
			}
			for _, row := range rows {
				visit(row)
			}
			req.After = next
			if next == "" {
				break
			}
		}
		isCut = isCut || req.After != ""
	}
	return isCut, nil
}

// NewJobCounts is the result of [NewJobs.CountNewJobs].
type NewJobCounts struct {
	Pending, Refused int
	IsCut            bool
	First            NewJob // the pending row that is taken next, or zero
}

// A NewJob is a row of new_jobs without its payload.
type NewJob struct {
	Key                           string // in the ledger
	Scope                         countersign.Scope
	Kind, ID                      string
	UniqueKey, OrderKey, LimitKey string
	Cause                         countersign.Subject
	Label                         datasubject.Label
	InsertedAt, DueAt             time.Time
	IsRefused                     bool
}

// Subject returns the subject of the row.
func (j NewJob) Subject() countersign.Subject {
	return countersign.NewSubject(countersign.DeliverySubject, j.Key)
}

// JobID computes the id of the row's job. It is empty if the job gets a random one.
func (j NewJob) JobID() string {
	if j.ID == "" {
		return ""
	}
	return occurrence.ID(j.Scope, j.Kind, j.ID)
}

// Names returns the id and the keys of the row.
func (j NewJob) Names() []string { return []string{j.ID, j.UniqueKey, j.OrderKey, j.LimitKey} }

// IsNewJob reports whether a subject is that of a row of new_jobs.
func IsNewJob(s countersign.Subject) bool {
	kind, names, err := s.Parse()
	return err == nil && kind == countersign.DeliverySubject && deadletter.IsOfNewJob(names[0])
}
