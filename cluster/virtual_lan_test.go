package cluster

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/test/pipenet"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// lan is a simulation with real gossip. Its hosts have IP addresses and names, all in memory.
type lan struct {
	t   *testing.T
	net *pipenet.Net
	all []*lanHost

	mu    sync.Mutex
	hosts map[string]*lanHost // by IP address
	dns   map[string]string
	log   bytes.Buffer
}

// lanHost is one start of a node. It implements gossip.Network.
type lanHost struct {
	*Node
	lan  *lan
	pipe string   // the host in pipenet; for gossip, see gossipPipe
	port *lanPort // guarded by lan.mu
}

// inLAN runs f with a cluster of servers s1, s2, ... at 192.0.2.1, 192.0.2.2, ...
func inLAN(t *testing.T, servers int, f func(*testing.T, *lan)) {
	bubble(t, func(t *testing.T) {
		l := &lan{t: t, net: pipenet.New(), hosts: make(map[string]*lanHost), dns: make(map[string]string)}
		defer func() {
			if t.Failed() {
				t.Log(l.logged(""))
			}
			for _, h := range l.all {
				h.kill()
			}
			time.Sleep(time.Minute) // memberlist does not wait for its goroutines
		}()
		for i := 1; i <= servers; i++ {
			name, ip := fmt.Sprint("s", i), fmt.Sprint("192.0.2.", i)
			l.setName(name, ip)
			cfg := Config{Name: name, Advertise: name, DataDir: t.TempDir(), LogStore: LogStoreBolt, HistoryAge: -1, BootstrapExpect: servers}
			if i > 1 {
				cfg.Join = []string{"192.0.2.1:1754"}
			}
			l.start(cfg, ip)
		}
		for _, h := range l.all {
			h.awaitReady()
		}
		time.Sleep(3 * time.Second)
		f(t, l)
	})
}

func (l *lan) start(cfg Config, ips ...string) *lanHost {
	h := &lanHost{lan: l, pipe: fmt.Sprintf("host%d:1753", len(l.all))}
	h.setAddresses(ips...)
	var err error
	if !cfg.Agent {
		cfg.PeerListener, err = l.net.Listen(h.pipe)
		nodetest.Must(l.t, err)
	}
	cfg.Gossip, cfg.gossipNetwork, cfg.PidstatPort = "0.0.0.0:1754", h, -1
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Name: cfg.Name, Output: &l.log, Mutex: &l.mu})
	cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		if to := h.route(addr); to != nil {
			return l.net.Dial(ctx, h.pipe, to.pipe)
		}
		<-ctx.Done()
		return nil, ctx.Err()
	}
	h.Node, err = Open(context.Background(), cfg)
	nodetest.Must(l.t, err)
	l.all = append(l.all, h)
	return h
}

func (l *lan) agent(name string) *lanHost {
	ip := fmt.Sprintf("198.18.%d.%d", len(l.all)/200, 1+len(l.all)%200)
	h := l.start(Config{Name: name, Agent: true, Advertise: ip, Join: []string{"192.0.2.1:1754"}}, ip)
	h.awaitReady()
	return h
}

func (l *lan) setName(name, ip string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dns[name] = ip
}

// logged returns the lines of all logs that contain text.
func (l *lan) logged(text string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(slices.DeleteFunc(strings.SplitAfter(l.log.String(), "\n"), func(s string) bool { return !strings.Contains(s, text) }), "")
}

func (l *lan) within(limit time.Duration, what string, ok func() bool) {
	l.t.Helper()
	testwait.Pace{Limit: limit, Every: 50 * time.Millisecond}.Until(l.t, what, ok)
}

func (h *lanHost) awaitReady() {
	h.lan.within(time.Minute, h.Name()+" is ready", func() bool { return h.Ready(context.Background()) == nil })
}

func (h *lanHost) gossipPipe() string { return "gossip of " + h.pipe }

// kill cuts the host's power.
func (h *lanHost) kill() {
	h.setAddresses()
	h.lan.net.Isolate(h.pipe)
	go h.Close(context.Background())
}

func (h *lanHost) setAddresses(ips ...string) {
	old := h.Addresses()
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	for _, ip := range old {
		delete(h.lan.hosts, ip.String())
	}
	for _, ip := range ips {
		h.lan.hosts[ip] = h
	}
}

// route returns the host that h reaches at addr, or nil.
func (h *lanHost) route(addr string) *lanHost {
	host, _, _ := net.SplitHostPort(addr)
	if ips, err := h.Lookup(host); err == nil {
		host = ips[0].String()
	}
	if len(h.Addresses()) == 0 {
		return nil
	}
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	return h.lan.hosts[host]
}

func (h *lanHost) Addresses() (list []net.IP) {
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	for ip, owner := range h.lan.hosts {
		if owner == h {
			list = append(list, net.ParseIP(ip))
		}
	}
	return list
}

func (h *lanHost) Lookup(name string) ([]net.IP, error) {
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	if ip := h.lan.dns[name]; ip != "" {
		return []net.IP{net.ParseIP(ip)}, nil
	}
	return nil, &net.DNSError{Name: name, IsNotFound: true}
}

func (h *lanHost) Listen() gossip.Transport {
	ln, err := h.lan.net.Listen(h.gossipPipe())
	nodetest.Must(h.lan.t, err)
	p := &lanPort{host: h, ln: ln, packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn, 128)}
	go func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			p.streams <- c
		}
	}()
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	h.port = p
	return p
}

// lanPort implements gossip.Transport.
type lanPort struct {
	host    *lanHost
	ln      net.Listener
	packets chan *memberlist.Packet
	streams chan net.Conn
}

func (p *lanPort) PacketCh() <-chan *memberlist.Packet { return p.packets }

func (p *lanPort) StreamCh() <-chan net.Conn { return p.streams }

func (p *lanPort) Shutdown() error { return p.ln.Close() }

func (p *lanPort) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	return net.ParseIP(ip).To4(), port, nil
}

func (p *lanPort) WriteTo(b []byte, addr string) (time.Time, error) {
	p.host.route(addr).receive(bytes.Clone(b))
	return time.Now(), nil
}

func (p *lanPort) IngestPacket(conn net.Conn, _ net.Addr, _ time.Time, _ bool) error {
	b, err := io.ReadAll(conn)
	p.host.receive(b)
	return err
}

func (h *lanHost) receive(b []byte) {
	if h == nil {
		return
	}
	h.lan.mu.Lock()
	defer h.lan.mu.Unlock()
	if p := h.port; p != nil && len(p.packets) < cap(p.packets) {
		p.packets <- &memberlist.Packet{Buf: b, From: &net.UDPAddr{}, Timestamp: time.Now()}
	}
}

func (p *lanPort) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	if to := p.host.route(addr); to != nil {
		return p.host.lan.net.Dial(context.Background(), p.host.gossipPipe(), to.gossipPipe())
	}
	time.Sleep(timeout)
	return nil, context.DeadlineExceeded
}
