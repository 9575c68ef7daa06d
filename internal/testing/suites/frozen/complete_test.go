package frozen_test

import (
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/batch"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
)

// surfaces have all methods through which a pod reaches the store: the public ones, and those of the port.
var surfaces = []reflect.Type{
	reflect.TypeFor[engine.Store](), reflect.TypeFor[engine.Tx](), reflect.TypeFor[store.Tx](),
	reflect.TypeFor[*store.Database](),
	reflect.TypeFor[inspect.Port](), reflect.TypeFor[flowstore.Port](), reflect.TypeFor[flowstore.Store](),
	reflect.TypeFor[deadletter.Store](), reflect.TypeFor[checkpoints.Store](), reflect.TypeFor[registry.Workers](),
	reflect.TypeFor[registry.Processes](), reflect.TypeFor[runner.NewJobs](), reflect.TypeFor[port.Setup](),
	reflect.TypeFor[port.Freezable](), reflect.TypeFor[batch.Port](),
}

// reading matches the names of the methods that only read. A read of the feed also numbers owners, so the sweep has it.
var reading = regexp.MustCompile(`^(Read|List|Find|Load|Get|Await|Observe|Watch|Review|Each)([A-Z]|$)|^ListenFor` +
	`|^Count(Evidence|Behind|NewJobs|Unlabelled)$`)

// exceptions has the writing methods that the sweep leaves out, by their reason. All of them write in the library's
// own transactions, and so have the limit that the sweep proves for the others.
var exceptions = map[string]string{
	"it is InTx under another name":                                              "Atomically",
	"each trial begins with it, and pods run it only once after an upgrade":      "EnsureID AdvanceBackfill FinishBackfill RepeatBackfill",
	"only Postgres and SQLite have the table new_jobs, which is filled with SQL": "TakeNewJobs DeleteNewJobs ReplayNewJob",
	"it deletes leftovers, for which no request waits":                           "DeleteProvisional SweepLetters SweepFailures DeletePreviousRound",
	"it is an operator's rare repair of one record":                              "GiveOutcome LogRetry Dismiss LowerPruneMarks",
	"it locks the rows of a job kind, as ConfigureTrigger does":                  "BeginKindPause EndKindPause",
	"it gives back the lease that Prune has taken":                               "ReleasePasses",
	"it locks the rows of a named limit, as ConfigureLimitKey does":              "ChangeNamedLimit EraseLimitKeys PauseLimit",
}

// makesRequest reports whether a method can reach the database, for which it needs a context.
func makesRequest(method reflect.Method) bool {
	for parameter := range method.Type.Ins() {
		if parameter.String() == "context.Context" {
			return true
		}
	}
	return false
}

func TestSweepHasEveryWritingMethod(t *testing.T) {
	isSwept := map[string]bool{}
	for _, op := range allOperations() {
		isSwept[op.name] = true
		for _, name := range op.covers {
			isSwept[name] = true
		}
	}
	isExcepted := map[string]bool{}
	for _, names := range exceptions {
		for name := range strings.FieldsSeq(names) {
			isExcepted[name] = true
		}
	}
	writes := map[string]bool{}
	for _, surface := range surfaces {
		for method := range surface.Methods() {
			if makesRequest(method) && !reading.MatchString(method.Name) {
				writes[method.Name] = true
			}
		}
	}
	for name := range writes {
		assert.True(t, isSwept[name] || isExcepted[name], "add an operation for %s, or an exception with its reason", name)
	}
	for name := range isExcepted {
		assert.True(t, writes[name] && !isSwept[name], "%s needs no exception", name)
	}
}
