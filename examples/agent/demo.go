package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

const (
	demoRun    = "ann/1"
	demoPrompt = "Find out why the checkout fails, and repair it."
	turnOfKill = 4
)

// A demo plays the user and the web process. Other processes run the flows.
type demo struct {
	*service
	out      io.Writer
	database string
	provider *provider
}

func runDemo(ctx context.Context, out io.Writer) error {
	folder, err := os.MkdirTemp("", "countersign-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(folder) }()
	d := demo{out: out, database: filepath.Join(folder, "agent.db"), provider: newProvider()}
	d.provider.stallsIn = turnOfKill
	api := httptest.NewServer(d.provider)
	defer api.Close()
	db, err := sqlite.Open(ctx, d.database, nil)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	if d.service, err = newService(ctx, db, client{api.URL, api.Client()}, app.Web); err != nil {
		return err
	}

	if err := d.withWorker(ctx, 0, d.beginAgent); err != nil {
		return err
	}
	if err := d.withWorker(ctx, ahead(2*occurrence.DefaultLease), d.finishAgent, d.runPipeline); err != nil {
		return err
	}
	d.printBooks()
	return nil
}

// withWorker starts a worker process, runs the parts in order, and kills the worker.
func (d demo) withWorker(ctx context.Context, clock ahead, parts ...func(context.Context) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	kill, err := startWorker(ctx, fail, d.database, d.api.url, clock)
	if err != nil {
		return err
	}
	defer kill()
	for _, part := range parts {
		if err := part(ctx); err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
	}
	return nil
}

// beginAgent takes the agent to the middle of its last answer.
func (d demo) beginAgent(ctx context.Context) error {
	if err := d.start(ctx, demoRun, demoPrompt); err != nil {
		return err
	}
	call, err := d.awaitMessage(ctx, func(m Message) bool { return m.Approval == "pending" })
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "the agent proposes %s, and a person approves\n", call.Tool)
	if err := d.decide(ctx, demoRun, call.CallID, true); err != nil {
		return err
	}
	draft, err := d.awaitMessage(ctx, func(m Message) bool { return m.Turn == turnOfKill })
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "the worker is killed while the model answers: %q\n", draft.Text)
	return nil
}

func (d demo) finishAgent(ctx context.Context) error {
	if _, err := agent.Ref(demoRun).Wait(ctx, d.db); err != nil {
		return err
	}
	answer, err := d.awaitMessage(ctx, func(m Message) bool { return m.Turn == turnOfKill })
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "another worker has finished: %q\n", answer.Text)
	return nil
}

// awaitMessage polls the transcript until a message fits. It begins a line with that turn and the costs so far.
func (d demo) awaitMessage(ctx context.Context, fits func(Message) bool) (Message, error) {
	for {
		progress, err := d.readProgress(ctx, demoRun, 0)
		if err != nil {
			return Message{}, err
		}
		spent := 0
		for _, m := range progress.Messages {
			spent += m.Cents
			if fits(m) {
				fmt.Fprintf(d.out, "turn %d, %d cents spent: ", m.Turn, spent)
				return m, nil
			}
		}
		if progress.State != "running" {
			return Message{}, fmt.Errorf("the agent is already %s", progress.State)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (d demo) runPipeline(ctx context.Context) error {
	const tickets = 20
	err := d.db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		const insert = "INSERT INTO documents (folder, text) VALUES ('tickets', ?)"
		for i := range tickets {
			if _, err := tx.SQL.ExecContext(ctx, insert, fmt.Sprintf("Order %d has failed. Please help.", i)); err != nil {
				return err
			}
		}
		_, err := pipeline.Start(ctx, tx, Batch{Folder: "tickets", Budget: 50}, &occurrence.RecordOptions{ID: demoRun})
		return err
	})
	if err != nil {
		return err
	}
	batch, err := pipeline.Ref(demoRun).Wait(ctx, d.db)
	if err != nil {
		return err
	}
	fmt.Fprintf(d.out, "a pipeline has summarised %d tickets for %d cents\n", tickets-batch.Failed, batch.Spent)
	return nil
}

func (d demo) printBooks() {
	books := d.provider.readBooks()
	total := books.summaries
	fmt.Fprintln(d.out, "\nthe provider's bill:")
	for i, answer := range script {
		total += books.turns[i+1] * answer.Cents
		fmt.Fprintf(d.out, "  turn %d: %d x %2d cents\n", i+1, books.turns[i+1], answer.Cents)
	}
	fmt.Fprintf(d.out, "  summaries: %d x 1 cent\n", books.summaries)
	fmt.Fprintf(d.out, "  total: %d cents\ntools that have run: %v\n", total, books.tools)
	fmt.Fprintln(d.out, "\nA finished call is paid for once. The call that was under way at the kill is paid for again, because its answer was lost.")
}
