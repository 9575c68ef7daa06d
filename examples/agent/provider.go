package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
)

// script has the model's answer for each turn, whatever the tools have said.
var script = []Answer{
	{Message{Role: "model", Tool: "read-log", Text: "checkout"}, 2},
	{Message{Role: "model", Tool: "roll-back", Text: "release 41"}, 3},
	{Message{Role: "model", Tool: "save-report", Text: strings.Repeat("A line of the long report.\n", 4_500)}, 40},
	{Message{Role: "model", Text: "Release 41 broke the checkout. See the report."}, 9},
}

// A provider imitates the HTTP API of a model, and that of the tools. It listens on a loopback port, and keeps its own bill.
type provider struct {
	*httptest.Server

	stallsIn int           // the turn whose first request gets no answer, or 0
	stalled  chan struct{} // is closed when that request has been billed

	mu       sync.Mutex
	requests []int // for each turn, how many were billed
	tools    []toolRequest
}

func startProvider(stallsIn int) *provider {
	p := &provider{stallsIn: stallsIn, stalled: make(chan struct{}), requests: make([]int, len(script))}
	routes := http.NewServeMux()
	routes.HandleFunc("POST /messages", p.answer)
	routes.HandleFunc("POST /tools", p.runTool)
	p.Server = httptest.NewServer(routes)
	return p
}

// answer bills each request, also one that it has seen before.
func (p *provider) answer(w http.ResponseWriter, r *http.Request) {
	var messages []Message
	err := json.NewDecoder(r.Body).Decode(&messages)
	turn := len(messages)/2 + 1 // each turn adds an answer and a tool's output
	if err != nil || turn > len(script) {
		http.Error(w, "the model has no answer to this", http.StatusBadRequest)
		return
	}
	p.mu.Lock()
	p.requests[turn-1]++
	isFirst := p.requests[turn-1] == 1
	p.mu.Unlock()
	if turn == p.stallsIn && isFirst {
		close(p.stalled)
		<-r.Context().Done() // the caller is gone
		return
	}
	_ = json.NewEncoder(w).Encode(script[turn-1])
}

// runTool runs a tool once for each key.
func (p *provider) runTool(w http.ResponseWriter, r *http.Request) {
	var request toolRequest
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
		http.Error(w, "the body is not a request for a tool", http.StatusBadRequest)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !slices.ContainsFunc(p.tools, func(earlier toolRequest) bool { return earlier.Key == request.Key }) {
		p.tools = append(p.tools, request)
	}
	_ = json.NewEncoder(w).Encode("Done.")
}

// readBooks returns how many requests were billed for each turn, and the names of the tools that have run.
func (p *provider) readBooks() (requests []int, tools []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, request := range p.tools {
		tools = append(tools, request.Tool)
	}
	return slices.Clone(p.requests), tools
}
