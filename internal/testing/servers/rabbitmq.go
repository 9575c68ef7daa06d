package servers

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

const (
	rabbitImage = "rabbitmq:4.2"
	condaRabbit = "rabbitmq-server=4.2.5"
)

// rabbitArguments makes the broker look for consumer timeouts twice a second, not once a minute.
const rabbitArguments = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=-rabbit channel_tick_interval 500"

// These scripts run the broker $1, and kill their own process group when they end. rabbitScript also runs an epmd,
// Erlang's name server. Left to itself, Erlang starts one as a daemon that never ends. The nodes of a cluster share an
// epmd, which must outlive each of them.
const (
	rabbitScript     = `trap 'kill -KILL 0' EXIT TERM; epmd & "$1" & wait $!`
	rabbitNodeScript = `trap 'kill -KILL 0' EXIT TERM; "$1" & wait $!`
)

// rabbitCommands are the commands of rabbitmqctl that tests may run.
var rabbitCommands = []string{"list_queues", "set_policy", "set_vm_memory_high_watermark"}

// rabbitServer takes a function that returns the start of a command that runs rabbitmqctl.
func rabbitServer(h host, port int, rabbitmqctl func() []string) *server {
	return &server{
		address: fmt.Sprintf("amqp://guest:guest@%s/", localAddress(port)),
		ready: func(ctx context.Context) error {
			_, err := exchange(ctx, port, []byte("AMQP\x00\x00\x09\x01"), 1)
			return err
		},
		admin: func(ctx context.Context, arguments []string) (string, error) {
			if len(arguments) == 0 || !slices.Contains(rabbitCommands, arguments[0]) {
				return "", fmt.Errorf("the command must be one of %v", rabbitCommands)
			}
			return runProgram(ctx, nil, slices.Concat(rabbitmqctl(), arguments)...)
		},
		host: h,
	}
}

// A rabbitInstallation is the directory of RabbitMQ's scripts, and the environment variables that they need.
type rabbitInstallation struct {
	scripts string
	vars    []string
}

// findRabbitMQ finds the RabbitMQ in PATH.
func findRabbitMQ() (rabbitInstallation, error) {
	program, err := exec.LookPath("rabbitmq-server")
	if err != nil {
		return rabbitInstallation{}, fmt.Errorf("rabbitmq-server: %w", errAbsent)
	}
	program, err = filepath.EvalSymlinks(program)
	if err != nil {
		return rabbitInstallation{}, err
	}
	// Packages put a wrapper into PATH that switches to the account and the data of the system's
	// broker. The real scripts are next to rabbitmq-env.
	for _, scripts := range []string{filepath.Dir(program), "/usr/lib/rabbitmq/bin"} {
		if _, err := os.Stat(filepath.Join(scripts, "rabbitmq-env")); err == nil {
			return rabbitInstallation{scripts: scripts}, nil
		}
	}
	return rabbitInstallation{}, fmt.Errorf("found no rabbitmq-env for %s", program)
}

// installCondaRabbitMQ installs the package of conda-forge, unless that was done before.
func installCondaRabbitMQ(ctx context.Context) (rabbitInstallation, error) {
	// Erlang must be told where it is, because the package is moved after its installation.
	root := func(home string) string { return "ERL_ROOTDIR=" + filepath.Join(home, "lib", "erlang") }
	home, err := installConda(ctx, condaRabbit, func(home string) []string {
		return []string{"env", root(home), "sh", filepath.Join(home, "bin", "erl"), "-noshell", "-s", "erlang", "halt"}
	})
	if err != nil {
		return rabbitInstallation{}, err
	}
	path := filepath.Join(home, "bin") + string(filepath.ListSeparator) + os.Getenv("PATH")
	return rabbitInstallation{scripts: filepath.Join(home, "lib", "rabbitmq", "sbin"), vars: []string{"PATH=" + path, root(home)}}, nil
}

// startRabbitMQ starts the RabbitMQ in PATH.
func startRabbitMQ(ctx context.Context) (*server, error) {
	installation, err := findRabbitMQ()
	if err != nil {
		return nil, err
	}
	return installation.startAlone(ctx)
}

func startCondaRabbitMQ(ctx context.Context) (*server, error) {
	installation, err := installCondaRabbitMQ(ctx)
	if err != nil {
		return nil, err
	}
	return installation.startAlone(ctx)
}

// startAlone starts a broker that belongs to no cluster.
func (r rabbitInstallation) startAlone(ctx context.Context) (*server, error) {
	return retryPorts(func(port int) (*server, error) {
		epmdPort, err := freePort()
		if err != nil {
			return nil, err
		}
		return r.startNode(ctx, rabbitNode{name: "test@localhost", port: port, epmdPort: epmdPort, script: rabbitScript, cookie: rand.Text()})
	})
}

// A rabbitNode says how to run one node.
type rabbitNode struct {
	name     string
	port     int
	epmdPort int
	script   string   // rabbitScript or rabbitNodeScript
	cookie   string   // Erlang's secret, which the nodes of a cluster share
	settings []string // further lines of rabbitmq.conf
}

func (r rabbitInstallation) startNode(ctx context.Context, n rabbitNode) (*server, error) {
	ports, err := freePorts(2)
	if err != nil {
		return nil, err
	}
	folder, err := newFolder("rabbitmq", nil)
	if err != nil {
		return nil, err
	}
	config := filepath.Join(folder, "rabbitmq.conf")
	plugins := filepath.Join(folder, "plugins")
	settings := append([]string{"listeners.tcp.1 = " + localAddress(n.port), "distribution.listener.interface = 127.0.0.1"}, n.settings...)
	err = errors.Join(
		os.WriteFile(config, []byte(strings.Join(settings, "\n")+"\n"), 0o600),
		os.WriteFile(plugins, []byte("[].\n"), 0o600),
		os.WriteFile(filepath.Join(folder, ".erlang.cookie"), []byte(n.cookie), 0o400))
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(folder))
	}
	env := append(r.environment(n.epmdPort),
		"HOME="+folder, rabbitArguments,
		// Idle schedulers must not spin, because the tests need the processors.
		"ERL_FLAGS=-start_epmd false -kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none",
		"RABBITMQ_NODENAME="+n.name, "RABBITMQ_DIST_PORT="+strconv.Itoa(ports[0]),
		"RABBITMQ_CTL_DIST_PORT_MIN="+strconv.Itoa(ports[1]), "RABBITMQ_CTL_DIST_PORT_MAX="+strconv.Itoa(ports[1]+10),
		"RABBITMQ_CONF_ENV_FILE="+filepath.Join(folder, "none"), "RABBITMQ_ADVANCED_CONFIG_FILE="+filepath.Join(folder, "none.config"),
		"RABBITMQ_CONFIG_FILE="+config, "RABBITMQ_ENABLED_PLUGINS_FILE="+plugins,
		"RABBITMQ_MNESIA_BASE="+filepath.Join(folder, "data"), "RABBITMQ_LOG_BASE="+folder, "RABBITMQ_LOGS=-",
	)
	command := slices.Concat(env, []string{"sh", "-c", n.script, "sh", filepath.Join(r.scripts, "rabbitmq-server")})
	rabbitmqctl := func() []string { return slices.Concat(env, []string{"sh", filepath.Join(r.scripts, "rabbitmqctl")}) }
	return startServer(ctx, rabbitServer(&process{folder: folder, stop: syscall.SIGTERM, command: command}, n.port, rabbitmqctl))
}

// environment returns the start of a command that runs one of Erlang's programs.
func (r rabbitInstallation) environment(epmdPort int) []string {
	return append([]string{"env", "ERL_EPMD_ADDRESS=127.0.0.1", "ERL_EPMD_PORT=" + strconv.Itoa(epmdPort)}, r.vars...)
}

// planRabbitMQ is the [clusterPlanner] of RabbitMQ. The node with the port 20001 has the name node20001@localhost.
func planRabbitMQ(ctx context.Context, ports []int) (clusterPlan, error) {
	installation, err := findRabbitMQ()
	if err != nil {
		installation, err = installCondaRabbitMQ(ctx)
	}
	if err != nil {
		return clusterPlan{}, err
	}
	var epmdPort int
	epmd, err := retryPorts(func(port int) (*server, error) {
		epmdPort = port
		return installation.startEpmd(ctx, port)
	})
	if err != nil {
		return clusterPlan{}, err
	}
	name := func(port int) string { return fmt.Sprintf("node%d@localhost", port) }
	settings := []string{
		"max_message_size = 1048576", // like Kafka and NATS; no outbox message reaches the default of 16 MiB
		"cluster_formation.peer_discovery_backend = classic_config",
	}
	for i, port := range ports {
		settings = append(settings, fmt.Sprintf("cluster_formation.classic_config.nodes.%d = %s", i+1, name(port)))
	}
	cookie := rand.Text()
	return clusterPlan{nameServer: epmd, startNode: func(i int) (*server, error) {
		return installation.startNode(ctx, rabbitNode{
			name: name(ports[i]), port: ports[i], epmdPort: epmdPort, script: rabbitNodeScript, cookie: cookie, settings: settings,
		})
	}}, nil
}

func (r rabbitInstallation) startEpmd(ctx context.Context, port int) (*server, error) {
	folder, err := newFolder("epmd", nil)
	if err != nil {
		return nil, err
	}
	return startServer(ctx, &server{
		address: localAddress(port),
		ready:   func(ctx context.Context) error { return dialPort(ctx, port) },
		host:    &process{folder: folder, stop: syscall.SIGKILL, command: append(r.environment(port), "epmd")},
	})
}

func startRabbitMQContainer(ctx context.Context) (*server, error) {
	if err := checkDocker(ctx); err != nil {
		return nil, err
	}
	return retryPorts(func(port int) (*server, error) {
		c := &container{arguments: []string{"--publish", localAddress(port) + ":5672", "--env", rabbitArguments, rabbitImage}}
		rabbitmqctl := func() []string { return []string{"docker", "exec", c.id, "rabbitmqctl"} }
		return startServer(ctx, rabbitServer(c, port, rabbitmqctl))
	})
}
