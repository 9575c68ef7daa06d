package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
)

// noVersion is what Go records for source that has no version.
const noVersion = "(devel)"

// A build says from which source the command was built.
type build struct {
	Version    string `json:"version"`               // a pseudo-version ends with the commit
	ReplacedBy string `json:"replaced_by,omitempty"` // the folder or module of a replace directive
	Go         string `json:"go"`
}

// describeBuild returns the version of the library's module. That is info.Main also under
// "go tool" in an application: Main is the module that has the package main.
func describeBuild(info *debug.BuildInfo) build {
	b := build{Version: info.Main.Version, Go: info.GoVersion}
	if replacement := info.Main.Replace; replacement != nil {
		// The required version says nothing about the code that was built.
		b.Version = replacement.Version
		b.ReplacedBy = replacement.Path
	}
	b.Version = cmp.Or(b.Version, noVersion)
	return b
}

func (b build) String() string {
	if b.ReplacedBy != "" {
		return fmt.Sprintf("countersign %s from %s %s", b.Version, b.ReplacedBy, b.Go)
	}
	return fmt.Sprintf("countersign %s %s", b.Version, b.Go)
}

func printVersion(_ context.Context, c *call) (bool, error) {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return false, errors.New("this program was built without information about its modules")
	}
	if c.json {
		return false, c.printJSON(describeBuild(info))
	}
	_, err := fmt.Fprintln(c.out, describeBuild(info))
	return false, err
}
