package command

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/countersign/countersign/internal/buildinfo"
)

// A build says from which source the command was built.
type build struct {
	Version    string `json:"version"`               // a pseudo-version ends with the commit
	ReplacedBy string `json:"replaced_by,omitempty"` // the folder or module of a replace directive
	Go         string `json:"go"`
}

func describeBuild(info *debug.BuildInfo) build {
	version, replacedBy := buildinfo.Library(info)
	return build{Version: version, ReplacedBy: replacedBy, Go: info.GoVersion}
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
	line := describeBuild(info).String()
	if !c.program.isBuiltin() {
		line = c.program.Name + ", built with " + line
	}
	_, err := fmt.Fprintln(c.out, line)
	return false, err
}
