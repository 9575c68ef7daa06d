//go:build unix

package chaos

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/remote/internal/cluster"
)

// workerVariable has the plan of a worker's process, as JSON.
const workerVariable = "COUNTERSIGN_TEST_REMOTE_WORKER"

type workerPlan struct {
	Name       string
	URL        string
	GRPC, JSON bool
	Lease      time.Duration // 0 is the default
}

// A report is a line that a worker prints.
type report struct {
	Kind     reportKind
	Worker   string
	Job      string
	Epoch    uint64
	Receipt  receipt.Receipt
	WasThere bool // the receipt is that of an earlier call
}

type reportKind string

const (
	begun    reportKind = "begun"
	appended reportKind = "appended"
)

const (
	paymentType      = "paid"
	eventsOfEffect   = 2
	attemptsOfDeadly = 3
)

var (
	shop = countersign.Namespace{EventStore: countersign.DefaultScope().EventStore, Name: countersign.DefaultScope().Namespace}

	// The jobs of killed workers count against the concurrency until they are taken over.
	payJob = occurrence.Define[int]("pay", occurrence.JobOptions{Concurrency: 1_000})
	// riskyJob kills its process if its payload is true.
	riskyJob = occurrence.Define[bool]("risky", occurrence.JobOptions{Attempts: attemptsOfDeadly})
)

// A payment is the content of an event, and the response of its receipt. It differs in each attempt.
type payment struct {
	Order  int
	Worker string
	Epoch  uint64
}

// A workerProcess has the handlers of one process.
type workerProcess struct {
	name   string
	client *remote.Client
}

// runWorker returns only if the worker fails.
func runWorker(text string) error {
	var plan workerPlan
	if err := json.Unmarshal([]byte(text), &plan); err != nil {
		return err
	}
	p := workerProcess{plan.Name, remote.NewClient(nil, plan.URL, remote.ClientOptions{Token: cluster.Token, GRPC: plan.GRPC, JSON: plan.JSON})}
	worker := occurrence.NewWorker(p.client, countersign.DefaultScope(), occurrence.WorkerOptions{ID: plan.Name, Concurrency: 8, Lease: plan.Lease})
	payJob.Handle(worker, p.pay)
	riskyJob.Handle(worker, p.risk)
	return worker.Run(context.Background())
}

func (p workerProcess) report(job occurrence.Claimed, r report) {
	r.Worker = p.name
	r.Job = job.ID
	r.Epoch = job.Epoch
	if err := json.NewEncoder(os.Stdout).Encode(r); err != nil {
		panic(err)
	}
}

func (p workerProcess) pay(ctx context.Context, order int, job occurrence.Claimed) error {
	p.report(job, report{Kind: begun})
	content, err := json.Marshal(payment{order, p.name, job.Epoch})
	if err != nil {
		return err
	}
	req := receipt.AppendWithReceipt{Occurrence: job.ID, Effect: "payment", Epoch: job.Epoch, Response: content}
	req.Sequence = eventlog.Log(shop)
	for range eventsOfEffect {
		req.Events = append(req.Events, eventlog.Event{Type: paymentType, Source: fmt.Sprint("order-", order), Content: content})
	}
	result, err := receipt.Append(ctx, p.client, req)
	if err != nil {
		return err
	}
	p.report(job, report{Kind: appended, Receipt: result.Receipt, WasThere: result.AlreadyRecorded})
	time.Sleep(50 * time.Millisecond) // so that kills come between the effect and the completion
	return nil
}

// risk lets a harmless job take longer than a deadly one, so it dies whenever the two run together.
func (p workerProcess) risk(_ context.Context, isDeadly bool, job occurrence.Claimed) error {
	p.report(job, report{Kind: begun})
	time.Sleep(300 * time.Millisecond)
	if isDeadly {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	}
	time.Sleep(time.Second)
	return nil
}
