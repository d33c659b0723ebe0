create database if not exists demo;
create table if not exists demo.records (n bigint primary key, line blob not null) engine=InnoDB;
create table if not exists demo.starts (epoch bigint auto_increment primary key, node blob not null) engine=InnoDB;
insert into demo.starts (node) values (load_file('/etc/node'));
create user if not exists demo;
grant select, insert on demo.* to demo;
