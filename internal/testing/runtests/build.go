package main

import (
	"bufio"
	"bytes"
	"context"
	"os/exec"
	"slices"
)

// A build is one run of the go command that fills the build cache for some jobs. Without it, jobs
// that start together would each compile what they share.
type build struct {
	module  string
	hasRace bool
	isEarly bool // the longest tests have a build of their own, and run while the others are compiled
}

func (j job) build() build {
	return build{module: j.module, hasRace: j.hasRace, isEarly: j.module == "." && rank(j.folder) < earlyFolders}
}

func (b build) String() string {
	name := b.module
	if name == "." {
		name = "the library"
	}
	if b.hasRace {
		return name + " (race)"
	}
	return name
}

// planBuilds returns the builds in the order of their first jobs.
func planBuilds(jobs []job) []build {
	var builds []build
	for _, j := range jobs {
		if !slices.Contains(builds, j.build()) {
			builds = append(builds, j.build())
		}
	}
	return builds
}

// run compiles the tests of those jobs that belong to the build, and reports whether all of them
// compile. It calls step for each package or download. It leaves the errors to the jobs.
func (b build) run(ctx context.Context, jobs []job, step func()) (isClean bool) {
	// This compiles tests without linking them, and prints the packages that have errors.
	args := []string{"list", "-e", "-export", "-test", "-v", "-f", "{{if or .Error .DepsErrors}}{{.ImportPath}}{{end}}"}
	if b.hasRace {
		args = append(args, raceFlags...)
	}
	for _, j := range jobs {
		if j.build() == b {
			args = append(args, j.importPath)
		}
	}
	var broken bytes.Buffer
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = b.module
	cmd.Stdout = &broken
	steps, err := cmd.StderrPipe()
	if err != nil || cmd.Start() != nil {
		return false
	}
	for lines := bufio.NewReader(steps); ; step() {
		if _, err := lines.ReadBytes('\n'); err != nil {
			break
		}
	}
	return cmd.Wait() == nil && broken.Len() == 0
}
