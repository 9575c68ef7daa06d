package servers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// planNATS is the [clusterPlanner] of NATS with JetStream. Each node is named like its port.
func planNATS(ctx context.Context, ports []int) (clusterPlan, error) {
	program, err := buildNATS(ctx)
	if err != nil {
		return clusterPlan{}, err
	}
	routePorts, err := freePorts(len(ports))
	if err != nil {
		return clusterPlan{}, err
	}
	var routes []string
	for _, port := range routePorts {
		routes = append(routes, "nats://"+localAddress(port))
	}
	return clusterPlan{startNode: func(i int) (*server, error) {
		folder, err := newFolder("nats", nil)
		if err != nil {
			return nil, err
		}
		port := fmt.Sprint(ports[i])
		command := []string{program, "--addr", "127.0.0.1", "--port", port, "--name", port, "--jetstream", "--store_dir", folder}
		if len(ports) > 1 {
			command = append(command, "--cluster_name", "test", "--cluster", routes[i], "--routes", strings.Join(routes, ","))
		}
		return startServer(ctx, &server{
			ready: func(ctx context.Context) error {
				_, err := exchange(ctx, ports[i], nil, len("INFO")) // the server speaks first
				return err
			},
			host: &process{folder: folder, stop: syscall.SIGKILL, command: command},
		})
	}}, nil
}

// buildNATS returns the path of a nats-server in the version that the tests of brokers/natsjetstream embed. It compiles
// the server from that module's requirements, unless that was done before.
func buildNATS(ctx context.Context) (string, error) {
	const serverModule = "github.com/nats-io/nats-server/v2"
	root, err := runGo(ctx, "list", "-m", "-f", "{{.Dir}}", "github.com/countersign/countersign")
	if err != nil {
		return "", err
	}
	module := filepath.Join(root, "brokers", "natsjetstream")
	version, err := runGo(ctx, "-C", module, "list", "-m", "-f", "{{.Version}}", serverModule)
	if err != nil {
		return "", err
	}
	program := func(home string) string { return filepath.Join(home, "nats-server") }
	works := func(home string) bool {
		_, err := runProgram(ctx, nil, program(home), "--version")
		return err == nil
	}
	home, err := installOnce("nats-server-"+version, works, func(home string) error {
		if err := os.Mkdir(home, 0o700); err != nil {
			return err
		}
		_, err := runGo(ctx, "-C", module, "build", "-o", program(home), serverModule)
		return err
	})
	return program(home), err
}

// runGo runs the go command in the current directory, and returns its output.
func runGo(ctx context.Context, arguments ...string) (string, error) {
	out, err := exec.CommandContext(ctx, "go", arguments...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return "", fmt.Errorf("go %s: %w:\n%s", strings.Join(arguments, " "), err, tail(exit.Stderr))
	}
	return strings.TrimSpace(string(out)), err
}
