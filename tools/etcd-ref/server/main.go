// Command etcd-ref is the reference server: one member of unmodified etcd, embedded.
//
// It takes etcd's own flags, as far as embed.Config reads them by itself (quota-backend-bytes, max-txn-ops,
// auth-token, initial-cluster and so on), and instead of etcd's URLs a port for clients and one for peers, both on
// 127.0.0.1. A port with a certificate uses TLS. It ends with SIGTERM, or, with --until-stdin-closes, with the process
// that started it.
package main

import (
	"flag"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "etcd-ref:", err)
		os.Exit(1)
	}
}

func run() error {
	config := embed.NewConfig()
	flags := flag.NewFlagSet("etcd-ref", flag.ExitOnError)
	config.AddFlags(flags)
	if err := flags.Set("log-level", "error"); err != nil {
		return err
	}
	clientHost := flags.String("client-host", "127.0.0.1", "address for clients")
	peerHost := flags.String("peer-host", "127.0.0.1", "address for peers")
	clientPort := flags.Int("client-port", 2379, "port for clients")
	peerPort := flags.Int("peer-port", 2380, "port for peers")
	advertisedPeer := flags.String("advertise-peer", "", "HOST:PORT of a proxy in front of the port for peers")
	startTimeout := flags.Duration("start-timeout", time.Minute, "longest time until the member serves")
	flags.StringVar(&config.ClusterState, "initial-cluster-state", embed.ClusterStateFlagNew, "new or existing")
	untilStdinCloses := flags.Bool("until-stdin-closes", false, "end when standard input is closed")
	if err := flags.Parse(os.Args[1:]); err != nil {
		return err
	}
	list := func(name string) []string {
		return strings.FieldsFunc(flags.Lookup(name).Value.String(), func(letter rune) bool { return letter == ',' })
	}
	config.ClientTLSInfo.AllowedHostnames = list("client-cert-allowed-hostname")
	config.PeerTLSInfo.AllowedHostnames = list("peer-cert-allowed-hostname")
	config.PeerTLSInfo.AllowedCNs = list("peer-cert-allowed-cn")
	client := urls(*clientHost, *clientPort, config.ClientTLSInfo.CertFile)
	peer := urls(*peerHost, *peerPort, config.PeerTLSInfo.CertFile)
	config.ListenClientUrls, config.AdvertiseClientUrls = client, client
	config.ListenPeerUrls, config.AdvertisePeerUrls = peer, peer
	if *advertisedPeer != "" {
		config.AdvertisePeerUrls = []url.URL{{Scheme: peer[0].Scheme, Host: *advertisedPeer}}
	}
	isAlone := true
	flags.Visit(func(given *flag.Flag) { isAlone = isAlone && given.Name != "initial-cluster" })
	if isAlone {
		config.InitialCluster = config.InitialClusterFromName(config.Name)
	}

	etcd, err := embed.StartEtcd(config)
	if err != nil {
		return err
	}
	defer etcd.Close()
	end := make(chan os.Signal, 1)
	signal.Notify(end, syscall.SIGTERM, syscall.SIGINT)
	if *untilStdinCloses {
		go func() {
			_, _ = io.Copy(io.Discard, os.Stdin)
			end <- syscall.SIGTERM
		}()
	}
	select {
	case <-etcd.Server.ReadyNotify():
	case <-end:
		return nil
	case <-time.After(*startTimeout):
		return fmt.Errorf("does not serve within %s", *startTimeout)
	}
	select {
	case <-end:
		return nil
	case err := <-etcd.Err():
		return err
	}
}

func urls(host string, port int, certificate string) []url.URL {
	scheme := "http"
	if certificate != "" {
		scheme = "https"
	}
	return []url.URL{{Scheme: scheme, Host: fmt.Sprintf("%s:%d", host, port)}}
}
