package repo_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"text/template"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
)

// A user's package compiles the generic API again for each of its types, so that API is only a shell: see internal/untyped. The packages
// are those of BenchmarkBuildOfTypes. The limits leave about a quarter for new methods and for other versions of Go.
func TestShellsStayThin(t *testing.T) {
	tier.Slow(t)
	if runtime.GOARCH != "amd64" {
		t.Skip("the limits are those of amd64")
	}
	t.Chdir(root)
	maxBytes := map[string]int{"kinds": 18_500, "flows": 42_000, "hosts": 8_000, "answers": 1_900}
	for name, limit := range maxBytes {
		oneMore := machineCodeBytes(t, name, 2) - machineCodeBytes(t, name, 1)
		t.Logf("%s: %d bytes for one more", name, oneMore)
		assert.Positive(t, oneMore, "the search finds no machine code of %s", name)
		assert.LessOrEqual(t, oneMore, limit, "each further one of the %s costs a user this much machine code. "+
			"Move the work of generic functions and methods to code without type parameters.", name)
	}
}

// machineCodeBytes compiles the package of a template, with count repetitions of its body, and returns the size of all its functions.
func machineCodeBytes(t *testing.T, name string, count int) (total int) {
	t.Helper()
	layout, err := template.ParseFiles(filepath.Join("bench", "testdata", "build", "types", name+".tmpl"))
	require.NoError(t, err)
	var source strings.Builder
	require.NoError(t, layout.Execute(&source, count))
	file := filepath.Join(t.TempDir(), name+".go")
	require.NoError(t, os.WriteFile(file, []byte(source.String()), 0o600))

	for _, function := range compiledFunctions(t, file) {
		total += function.bytes
	}
	return total
}

func converts[From, To any]() bool {
	return reflect.TypeFor[From]().ConvertibleTo(reflect.TypeFor[To]())
}

// The untyped code trusts its shell. After a conversion, a stored function would get a value of another type.
func TestShellsWithFunctionsDoNotConvert(t *testing.T) {
	assert.False(t, converts[*occurrence.Job[int], *occurrence.Job[string]]())
	assert.False(t, converts[occurrence.Ref[int], occurrence.Ref[string]]())
	assert.False(t, converts[*flow.Flow[int, int], *flow.Flow[string, int]]())
	assert.False(t, converts[*durable.Host[int, int, int], *durable.Host[int, string, int]]())
}

// The untyped code decodes into the shell's own variable, so it must clear what a failed decoder leaves there.
func TestShellsReturnNoPartOfAMisfit(t *testing.T) {
	type order struct {
		Name  string
		Count int
	}
	stored := json.RawMessage(`{"Name":"book","Count":"many"}`)
	ctx := t.Context()
	db := memory.New()

	message := once.Message{Handler: "orders", ID: "1"}
	_, err := once.Do(ctx, db, message, func(context.Context, *memory.Tx) (json.RawMessage, error) { return stored, nil })
	require.NoError(t, err)
	answer, err := once.Do(ctx, db, message, func(context.Context, *memory.Tx) (order, error) { return order{}, nil })
	assert.ErrorContains(t, err, "Count")
	assert.Zero(t, answer)

	echo := flow.Define[json.RawMessage, json.RawMessage]("echo", flow.Options{})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	echo.Handle(worker, func(_ *flow.Run, input json.RawMessage) (json.RawMessage, error) { return input, nil })
	ref, err := echo.Start(ctx, db, stored, nil)
	require.NoError(t, err)
	_, err = worker.RunDue(ctx)
	require.NoError(t, err)
	result, _, err := flow.Define[order, order]("echo", flow.Options{}).Ref(ref.ID()).Result(ctx, db)
	assert.ErrorContains(t, err, "does not fit repo_test.order")
	assert.Zero(t, result)
}
