# tools/package/rpm defines the macros in lower case that rpm does not know: package_version, tree and hooks.
Name: kvorum
Version: %{package_version}
Release: 1
Summary: Replicated key-value store with etcd's v3 API
License: MIT OR Apache-2.0
AutoReqProv: no
Requires(post): /usr/sbin/useradd, /usr/sbin/groupadd, /usr/bin/getent, /usr/bin/install, /usr/bin/grep

%description
kvorum keeps configuration, locks, leader elections and service records for
other systems, on three or five machines that agree through Raft. One program
is the server, the client and the web console.

%install
cp -a "%{tree}/." "%{buildroot}"

%post
%include %{hooks}
after_install

# The argument counts the versions that remain, so it is 1 during an upgrade.
%preun
%include %{hooks}
if [ "$1" = 0 ]; then before_removal; fi

%postun
%include %{hooks}
if [ "$1" = 0 ]; then after_removal; fi

%files
%dir /etc/kvorum
%config(noreplace) /etc/kvorum/kvorum.toml
/usr/bin/kvorum
/usr/lib/systemd/system/kvorum.service
/usr/share/bash-completion/completions/kvorum
/usr/share/fish/vendor_completions.d/kvorum.fish
/usr/share/zsh/site-functions/_kvorum
%license /usr/share/licenses/kvorum
%doc /usr/share/doc/kvorum
