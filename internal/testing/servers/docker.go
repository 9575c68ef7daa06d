package servers

import (
	"context"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

const (
	postgresImage = "postgres:18"
	mongoImage    = "mongo:8"
)

// A container is a host that runs in Docker.
type container struct {
	arguments []string // of docker run
	id        string
}

func postgresContainerSource(image string) source {
	return source{
		name:     "a Docker engine that can run " + image,
		start:    func(ctx context.Context) (*server, error) { return startPostgresContainer(ctx, image) },
		installs: true,
	}
}

func startPostgresContainer(ctx context.Context, image string) (*server, error) {
	if err := checkDocker(ctx); err != nil {
		return nil, err
	}
	return retryPorts(func(port int) (*server, error) {
		c := &container{arguments: append([]string{
			"--publish", localAddress(port) + ":5432", "--env", "POSTGRES_HOST_AUTH_METHOD=trust", image,
		}, postgresSettings...)}
		return startServer(ctx, postgresServer(c, port))
	})
}

func startMongoContainer(ctx context.Context) (*server, error) {
	if err := checkDocker(ctx); err != nil {
		return nil, err
	}
	return retryPorts(func(port int) (*server, error) {
		// Use the same port inside the container. The replica set advertises its own
		// address, which must be valid inside and outside.
		c := &container{arguments: append([]string{
			"--publish", localAddress(port) + ":" + strconv.Itoa(port), mongoImage, "--bind_ip_all",
		}, mongodOptions(port)...)}
		return startServer(ctx, mongoServer(c, port, replicaSet))
	})
}

// checkDocker returns an error that matches errAbsent if no Docker engine answers.
func checkDocker(ctx context.Context) error {
	if _, err := exec.LookPath("docker"); err != nil {
		return fmt.Errorf("docker: %w", errAbsent)
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if _, err := runProgram(ctx, nil, "docker", "version", "--format", "{{.Server.Version}}"); err != nil {
		return fmt.Errorf("docker: %w: %w", errAbsent, err)
	}
	return nil
}

func (c *container) start(ctx context.Context) error {
	if c.id != "" {
		_, err := runProgram(ctx, nil, "docker", "start", c.id)
		return err
	}
	// Create the container before starting it, so that its id is known even if the start
	// fails.
	id, err := runProgram(ctx, nil, append([]string{"docker", "create"}, c.arguments...)...)
	if err != nil {
		return err
	}
	c.id = strings.TrimSpace(id)
	return c.start(ctx)
}

func (c *container) alive() bool {
	out, err := runProgram(context.Background(), nil, "docker", "inspect", "--format", "{{.State.Running}}", c.id)
	return err == nil && strings.TrimSpace(out) == "true"
}

func (c *container) kill() error {
	if !c.alive() {
		return nil
	}
	_, err := runProgram(context.Background(), nil, "docker", "kill", c.id)
	if err != nil && !c.alive() {
		return nil
	}
	return err
}

func (c *container) remove() error {
	if c.id == "" {
		return nil
	}
	_, err := runProgram(context.Background(), nil, "docker", "rm", "--force", "--volumes", c.id)
	return err
}

func (c *container) output() string {
	out, err := exec.Command("docker", "logs", "--tail", "200", c.id).CombinedOutput() //nolint:gosec // an id from docker
	if err != nil {
		return err.Error()
	}
	return tail(out)
}
