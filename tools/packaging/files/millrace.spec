# `build` prepares the files in the directory "stage".
Name: millrace
Version: %{version}
Release: %{revision}
Summary: Streaming broker for Kafka's clients%{?untested: (%{untested})}
License: Apache-2.0
Requires: systemd

%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
%global _buildhost localhost

%description
Topics, partitions, consumer groups and replicated clusters: Kafka's clients and tools work unmodified.
The package has the broker, its command line millctl and a systemd unit.

%package bench
Summary: Load generator for Millrace and other Kafka brokers

%description bench
Millrace is a streaming broker for Kafka's clients.

%package symbols
Summary: Function names for profiles and backtraces of Millrace
Requires: millrace = %{version}-%{release}
AutoReqProv: no

%description symbols
Millrace is a streaming broker for Kafka's clients.

%install
cp -a %{stage}/. %{buildroot}

%post -f %{scripts}/after-install
%preun -f %{scripts}/before-removal
%postun -f %{scripts}/after-removal

%files -f %{listed}
%dir /etc/millrace
%config(noreplace) /etc/millrace/millrace.toml

%files bench
/usr/bin/millrace-bench
/usr/share/millrace-bench
/usr/share/licenses/millrace-bench

%files symbols
/usr/lib/debug/usr/bin/millrace.debug
