package main

import (
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// script has the model's answer for each turn, whatever the tools have said.
var script = []Answer{
	{Text: "I will read the log and the metrics.", Cents: 2, Calls: []Call{
		{Tool: "read-log", Input: "checkout"},
		{Tool: "read-metrics", Input: "checkout"},
	}},
	{Text: "The errors began with release 41.", Cents: 3, Calls: []Call{{Tool: "roll-back", Input: "release 41"}}},
	{Text: "I will write a report.", Cents: 40, Calls: []Call{{Tool: "save-report", Input: "Release 41 has a bug."}}},
	{Text: "Release 41 broke the checkout. See the report.", Cents: 9},
}

// A provider imitates the HTTP API of a model, and that of the tools. It keeps its own books.
type provider struct {
	http.ServeMux

	script    []Answer
	wordDelay time.Duration // how long the model takes for each word
	stallsIn  int           // the turn whose first answer hangs after one word, or 0

	mu        sync.Mutex
	turns     map[int]int
	summaries int
	tools     map[string]string // by idempotency key
}

// books say what a provider has billed and done.
type books struct {
	turns     map[int]int // for each turn, how many answers were billed
	summaries int         // how many were billed, at a cent each
	tools     []string    // the tools that have run, sorted
}

func newProvider() *provider {
	p := &provider{script: script, turns: map[int]int{}, tools: map[string]string{}}
	p.HandleFunc("POST /messages", p.answer)
	p.HandleFunc("POST /summaries", p.summarise)
	p.HandleFunc("POST /tools", p.runTool)
	return p
}

// answer bills each request, also one that it has seen before.
func (p *provider) answer(w http.ResponseWriter, r *http.Request) {
	var messages []Message
	err := json.NewDecoder(r.Body).Decode(&messages)
	turn := 1
	for _, m := range messages {
		if m.Role == "model" {
			turn++
		}
	}
	lacksOutput := slices.ContainsFunc(messages, func(m Message) bool { return m.IsDraft })
	if err != nil || lacksOutput || turn > len(p.script) {
		http.Error(w, "the model has no answer to this", http.StatusBadRequest)
		return
	}
	p.mu.Lock()
	p.turns[turn]++
	stalls := turn == p.stallsIn && p.turns[turn] == 1
	p.mu.Unlock()

	answer := p.script[turn-1]
	for word := range strings.SplitAfterSeq(answer.Text, " ") {
		time.Sleep(p.wordDelay)
		sendJSON(w, chunk{Answer: Answer{Text: word}})
		if stalls {
			<-r.Context().Done() // the caller is gone
			return
		}
	}
	sendJSON(w, chunk{Answer: Answer{Calls: answer.Calls, Cents: answer.Cents}, IsLast: true})
}

// summarise answers with the first sentence of a document.
func (p *provider) summarise(w http.ResponseWriter, r *http.Request) {
	var document string
	if err := json.NewDecoder(r.Body).Decode(&document); err != nil || document == "" {
		http.Error(w, "the document has no text", http.StatusBadRequest)
		return
	}
	p.mu.Lock()
	p.summaries++
	p.mu.Unlock()
	sentence, _, _ := strings.Cut(document, ".")
	sendJSON(w, chunk{Answer: Answer{Text: sentence, Cents: 1}, IsLast: true})
}

// runTool runs a tool once for each key.
func (p *provider) runTool(w http.ResponseWriter, r *http.Request) {
	var request toolRequest
	if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
		http.Error(w, "the body is not a request for a tool", http.StatusBadRequest)
		return
	}
	p.mu.Lock()
	if _, isRepeated := p.tools[request.Key]; !isRepeated {
		p.tools[request.Key] = request.Tool
	}
	p.mu.Unlock()
	sendJSON(w, "Done.")
}

// sendJSON ignores errors, because a provider also bills a caller that is gone.
func sendJSON(w http.ResponseWriter, value any) {
	_ = json.NewEncoder(w).Encode(value)
	_ = http.NewResponseController(w).Flush()
}

func (p *provider) readBooks() books {
	p.mu.Lock()
	defer p.mu.Unlock()
	return books{turns: maps.Clone(p.turns), summaries: p.summaries, tools: slices.Sorted(maps.Values(p.tools))}
}
