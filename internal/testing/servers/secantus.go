package servers

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime"
	"strconv"
)

// secantus is a Python server that speaks MongoDB's protocol. Its licence is GPL version
// 2, so it must stay a separate process, and only tests start it.
const secantus = "SecantusDB==0.7.0b3"

// runSecantus is a script that starts the server. Unlike the package's own script, it
// ends the transactions of lost clients after transactionLifetime, as for mongod. And like
// mongod, it lets a bulk write carry the read concern of the transaction that it begins.
var runSecantus = fmt.Sprintf(`import sys
from secantus import cli, commands, server
commands._BULK_WRITE_KNOWN_FIELDS |= {"readConcern"}
server.SecantusDBServer.__init__.__kwdefaults__["transaction_lifetime_seconds"] = %d.0
sys.exit(cli.main())`, transactionLifetime)

// pythons are the command names under which a recent Python may be installed.
var pythons = []string{"python3", "python3.14", "python3.13", "python3.12", "python3.11", "python"}

func startSecantus(ctx context.Context) (*server, error) {
	home, err := installOnce(secantus,
		func(home string) bool { return isUsable(ctx, binFolder(home)) },
		func(home string) error { return installSecantus(ctx, home) })
	if err != nil {
		return nil, err
	}
	return retryPorts(func(port int) (*server, error) {
		return startMongoProcess(ctx, port, "secantus", func(data string) []string {
			return []string{
				filepath.Join(binFolder(home), "python"), "-c", runSecantus,
				"--port", strconv.Itoa(port), "--storage-path", data, "--enable-test-commands", "--log-level", "WARNING",
				"--sync-on-commit", // as for MongoDB's majority writes: acknowledged writes survive a kill
			}
		})
	})
}

// binFolder returns the program directory of a virtual environment.
func binFolder(environment string) string {
	if runtime.GOOS == "windows" {
		return filepath.Join(environment, "Scripts")
	}
	return filepath.Join(environment, "bin")
}

// isUsable reports whether the environment exists and its Python still works.
func isUsable(ctx context.Context, bin string) bool {
	_, err := runProgram(ctx, nil, filepath.Join(bin, "python"), "-c", "import sys, importlib.util; sys.exit(importlib.util.find_spec('secantus') is None)")
	return err == nil
}

func isRecentPython(ctx context.Context, python string) bool {
	_, err := runProgram(ctx, nil, python, "-c", "import sys; sys.exit(sys.version_info < (3, 11))")
	return err == nil
}

// installSecantus creates a Python virtual environment with the server.
func installSecantus(ctx context.Context, home string) error {
	err := fmt.Errorf("python 3.11 or newer: %w", errAbsent)
	for _, python := range pythons {
		if !isRecentPython(ctx, python) {
			continue
		}
		if _, err = runProgram(ctx, nil, python, "-m", "venv", "--clear", home); err == nil {
			_, err = runProgram(ctx, nil, filepath.Join(binFolder(home), "python"), "-m", "pip", "install", "--quiet", "--only-binary", "SecantusDB", secantus)
		}
		if err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}
