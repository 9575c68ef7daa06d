// Package processtext has the words in which the command and the console describe processes.
package processtext

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/ops"
)

const mostExamples = 5 // of versions or workers in one sentence

// Unknown stands for a fact that a process has not told.
const Unknown = "unknown"

var dutyLabels = map[string]string{
	ops.TriggerPlace: "jobs", ops.RelayPlace: "outbox", ops.ProjectionPlace: "projections", ops.ObserverPlace: "observers",
	ops.GatePlace: "gates", string(registry.ConsumerDuty): "consumers", string(registry.ReplayDuty): "replays",
}

// Duty describes a duty with at most so many of its names, as in "jobs of acme: invoice, flow:checkout".
func Duty(d ops.Duty, mostNames int) string {
	var names []string
	if d.All {
		names = append(names, "all kinds")
	}
	for _, name := range d.Names {
		if d.Kind == ops.TriggerPlace {
			name = inspect.Label(name)
		}
		names = append(names, cmp.Or(name, "those without a kind"))
	}
	text := Join(names, mostNames, ", ")
	switch {
	case d.Partial && text == "":
		text = "not recorded"
	case d.Partial:
		text += ", and perhaps others"
	case text == "":
		text = "none"
	}
	return cmp.Or(dutyLabels[d.Kind], d.Kind) + scopeOf(d) + ": " + text
}

// scopeOf returns the words that follow the label of a duty. The default scope needs none.
func scopeOf(d ops.Duty) string {
	scope := d.Scope
	prefix := scope.EventStore + "/"
	if scope.EventStore == countersign.DefaultScope().EventStore {
		prefix = ""
	}
	isScoped := d.Kind == ops.TriggerPlace || d.Kind == ops.ObserverPlace
	switch {
	case !isScoped || scope == countersign.DefaultScope():
		return ""
	case scope == countersign.Scope{}:
		return " of further tenants"
	case scope.Application:
		return " of the application " + scope.EventStore
	case scope.Namespace == "" && prefix == "":
		return " of all tenants"
	case scope.Namespace == "":
		return " of all tenants of " + scope.EventStore
	}
	return " of " + prefix + scope.Namespace
}

// Join joins the first texts, and says how many others there are.
func Join(texts []string, most int, separator string) string {
	if len(texts) <= most {
		return strings.Join(texts, separator)
	}
	return fmt.Sprint(strings.Join(texts[:most], separator), separator, "and ", len(texts)-most, " more")
}

// Notes returns what an operator should know about the versions that run, in sentences without a capital and a full stop.
func Notes(list ops.ProcessList) []string {
	libraries := hostsByVersion{}
	programs := map[string]hostsByVersion{}
	for _, p := range runningPrograms(list) {
		if programs[p.Program] == nil {
			programs[p.Program] = hostsByVersion{}
		}
		programs[p.Program].add(p.Version, p.Host)
		if p.Library != "" || !p.isRemote { // a worker in another language has no library
			libraries.add(p.Library, p.Host)
		}
	}
	var notes []string
	for _, name := range slices.Sorted(maps.Keys(programs)) {
		if versions := programs[name]; len(versions) > 1 {
			notes = append(notes, fmt.Sprintf("several versions of %s are running: %s", name, versions))
		}
	}
	if len(libraries) > 1 {
		notes = append(notes, fmt.Sprintf("several versions of the library are running: %s", libraries))
	}
	if n := len(list.Unlisted); n > 0 {
		holders := backlog.Counted(n, "worker that is", "workers that are")
		const text = "jobs are leased to %s not listed: %s (calls of RunDue are not listed either)"
		notes = append(notes, fmt.Sprintf(text, holders, Join(list.Unlisted, mostExamples, ", ")))
	}
	return notes
}

// A runningProgram is a process of the operating system.
type runningProgram struct {
	registry.Origin
	isRemote bool
}

// runningPrograms returns a process with several remote workers only once. If a remote worker has not named its program, it is
// compared only with those that share its name.
func runningPrograms(list ops.ProcessList) []runningProgram {
	var running []runningProgram
	isCounted := map[registry.Origin]bool{}
	for _, p := range list.Processes {
		o := registry.Origin{Program: cmp.Or(p.Program, p.Name), Host: p.Host, PID: p.PID, Version: p.Version, Library: p.Library}
		if p.Silent || (p.Remote && p.PID != 0 && isCounted[o]) {
			continue
		}
		isCounted[o] = true
		running = append(running, runningProgram{Origin: o, isRemote: p.Remote})
	}
	return running
}

// hostsByVersion has the host of each process, by its version.
type hostsByVersion map[string][]string

func (h hostsByVersion) add(version, host string) {
	version = cmp.Or(version, Unknown)
	h[version] = append(h[version], cmp.Or(host, Unknown))
}

// String names the rarest versions first, because one of those is what a deployment has left behind.
func (h hostsByVersion) String() string {
	versions := slices.SortedFunc(maps.Keys(h), func(a, b string) int { return cmp.Or(cmp.Compare(len(h[a]), len(h[b])), cmp.Compare(a, b)) })
	for i, version := range versions {
		hosts := h[version]
		versions[i] = fmt.Sprintf("%s on %s", version, hosts[0])
		if len(hosts) > 1 {
			versions[i] += " and in " + backlog.Counted(len(hosts)-1, "more process", "more processes")
		}
	}
	return Join(versions, mostExamples, "; ")
}
