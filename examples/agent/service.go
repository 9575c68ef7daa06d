package main

import (
	"context"
	"net/http"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

// schema creates the service's own tables. It runs at every start.
const schema = `
CREATE TABLE IF NOT EXISTS runs (id TEXT PRIMARY KEY, state TEXT NOT NULL, turn INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS transcript (
	run      TEXT NOT NULL,
	turn     INTEGER NOT NULL,
	position INTEGER NOT NULL,
	role     TEXT NOT NULL,
	text     TEXT NOT NULL DEFAULT '',
	cents    INTEGER NOT NULL DEFAULT 0,
	is_draft BOOLEAN NOT NULL DEFAULT FALSE,
	call_id  TEXT NOT NULL DEFAULT '',
	tool     TEXT NOT NULL DEFAULT '',
	input    TEXT NOT NULL DEFAULT '',
	approval TEXT NOT NULL DEFAULT '',
	PRIMARY KEY (run, turn, position));
CREATE TABLE IF NOT EXISTS documents (id INTEGER PRIMARY KEY, folder TEXT NOT NULL, text TEXT NOT NULL, summary TEXT);
CREATE INDEX IF NOT EXISTS documents_by_folder ON documents (folder, id);`

// callTimeout is the longest that a call of the model or of a tool may take.
const callTimeout = 2 * time.Minute

var (
	modelLimit = occurrence.NewLimit("model", occurrence.LimitOptions{Concurrency: 8})
	callsModel = flow.Options{Limits: []*occurrence.Limit{modelLimit}, Timeout: callTimeout}
)

// A service is one process. It keeps nothing about a run in memory, so any number of them can share the database.
type service struct {
	*app.Service
	db  *sqlite.Store
	api client

	// A deployment can change these while agents run.
	budget        int      // of a new run, in cents
	harmlessTools []string // all other tools need approval
}

// newService connects the handlers, and starts nothing.
func newService(ctx context.Context, db *sqlite.Store, api client, role app.Role) (*service, error) {
	if _, err := db.DB().ExecContext(ctx, schema); err != nil {
		return nil, err
	}
	s := &service{db: db, api: api, budget: 100, harmlessTools: []string{"read-log", "read-metrics", "save-report"}}
	s.Service = app.New(db, app.Options{
		Role:   role,
		Keep:   30 * 24 * time.Hour,
		Worker: occurrence.WorkerOptions{StopTimeout: callTimeout + 10*time.Second},
	})
	agent.Handle(s.Worker, s.handleAgent)
	question.Handle(s.Worker, s.handleQuestion)
	tool.Handle(s.Worker, s.handleTool)
	pipeline.Handle(s.Worker, s.handlePipeline)
	summary.Handle(s.Worker, s.handleSummary)
	return s, nil
}

// newAdminServer returns the server for your monitoring. Keep its port inside your own network.
//
// JobAge outlasts one page of documents at the model's concurrency, if each call takes its whole timeout. The default
// would report a child that has waited ten minutes for the limit. Raise it if several pipelines run at once.
// FailedFlowsInARow reports a refusal of every request that errors.go takes for final.
func (s *service) newAdminServer(address string) *http.Server {
	limits := observe.Limits{JobAge: 30 * time.Minute, FailedFlowsInARow: 10}
	routes := http.NewServeMux()
	routes.Handle("GET /alerts", s.Alerts(limits))
	return &http.Server{Addr: address, Handler: routes}
}
