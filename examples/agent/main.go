// Command agent is a flow that calls a model and tools in a loop, within a budget. It shows its status, and asks a person before it
// changes anything. Its worker process is killed during a call to the model, and another one takes over. The flow is in agent.go.
//
// No finished call is paid for twice. The call that is under way at the kill is: its answer was never stored, and most APIs of models
// have no idempotency keys. The agent does not know the price of that lost call, so its budget does not count it.
//
//	go run ./examples/agent
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

const turnOfKill = 4

var task = Task{Messages: []Message{{Role: "user", Text: "Find out why the checkout fails, and repair it."}}, Budget: 100}

func main() {
	var err error
	if isWorkerProcess() {
		err = work(os.Args[2], os.Args[3], os.Args[4])
	} else {
		err = run(context.Background(), os.Stdout)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, out io.Writer) error {
	folder, err := os.MkdirTemp("", "countersign-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(folder) }()
	provider := startProvider(turnOfKill)
	defer provider.Close()

	if err := runAgent(ctx, out, filepath.Join(folder, "agent.db"), provider); err != nil {
		return err
	}
	printBooks(out, provider)
	return nil
}

// runAgent takes one task to its end. This process only starts the flow, reads its status and approves. Other processes run it.
func runAgent(ctx context.Context, out io.Writer, database string, provider *provider) (err error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	defer func() {
		if errors.Is(err, context.Canceled) {
			err = context.Cause(ctx)
		}
	}()
	db, err := sqlite.Open(ctx, database, nil)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	started, err := agent.Start(ctx, db, task, nil)
	if err != nil {
		return err
	}
	killFirst, err := startWorker(ctx, fail, database, provider.URL, 0)
	if err != nil {
		return err
	}
	defer killFirst()

	status, err := awaitProposal(ctx, db, started)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "turn %d, %d cents spent: the agent proposes %s, and a person approves\n", status.Turn, status.Spent, status.Proposal)
	if err := approval(status.Turn).Send(ctx, db, started, true); err != nil {
		return err
	}

	select {
	case <-provider.stalled:
	case <-ctx.Done():
		return ctx.Err()
	}
	killFirst()
	if status, err = progress.Read(ctx, db, started); err != nil {
		return err
	}
	fmt.Fprintf(out, "turn %d, %d cents spent: the worker is killed while it waits for the model\n", status.Turn, status.Spent)

	killSecond, err := startWorker(ctx, fail, database, provider.URL, ahead(2*occurrence.DefaultLease))
	if err != nil {
		return err
	}
	defer killSecond()
	result, err := started.Wait(ctx, db)
	if err != nil {
		return err
	}
	if status, err = progress.Read(ctx, db, started); err != nil {
		return err
	}
	fmt.Fprintf(out, "turn %d, %d cents spent: another worker has finished: %q\n", status.Turn, status.Spent, result)
	return nil
}

// awaitProposal reads the status again and again, as a web page would.
func awaitProposal(ctx context.Context, db *sqlite.Store, of flow.Ref[string]) (Progress, error) {
	for {
		status, err := progress.Read(ctx, db, of)
		if status.Proposal != "" || (err != nil && !errors.Is(err, flow.ErrNoStatus)) {
			return status, err
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func printBooks(out io.Writer, provider *provider) {
	requests, tools := provider.readBooks()
	total := 0
	fmt.Fprintln(out, "\nthe provider's bill:")
	for i, answer := range script {
		total += requests[i] * answer.Cents
		fmt.Fprintf(out, "  turn %d: %d x %2d cents, for an answer of %d bytes\n", i+1, requests[i], answer.Cents, len(answer.Text))
	}
	fmt.Fprintf(out, "  total: %d cents\ntools that have run: %v\n", total, tools)
	fmt.Fprintln(out, "\nA finished call is paid for once. The call that was under way at the kill is paid for again, because its answer was lost.")
}
